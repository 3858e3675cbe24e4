- hosts: localhost
  gather_facts: false
  module_defaults:
    group/community.docker.docker:
      docker_host: "{{ address }}"
  tasks:
    - community.docker.docker_host_info:
      register: host
    # The module reports a change whenever it is given a key, which no engine shows again.
    - vars:
        is_new: "{{ host.host_info.Swarm.LocalNodeState == 'inactive' }}"
      community.docker.docker_swarm:
        listen_addr: 127.0.0.1:2377
        advertise_addr: 127.0.0.1
        task_history_retention_limit: 3
        signing_ca_cert: "{{ root_cert if is_new else omit }}"
        signing_ca_key: "{{ root_key if is_new else omit }}"
    - community.docker.docker_network:
        name: back
        driver: overlay
        attachable: true
        ipam_config: [{subnet: 10.55.0.1/24}]
    - community.docker.docker_network:
        name: local
        enable_ipv4: true
    - community.docker.docker_secret:
        name: password
        data: swordfish
    - community.docker.docker_swarm_service:
        name: web
        image: "{{ image }}"
        command: sleep 1000
        networks: [back]
        secrets: [{secret_name: password}]
        publish: [{published_port: 8080, target_port: 80}]
    - community.docker.docker_swarm_service:
        name: exporter
        image: "{{ image }}"
        command: sleep 1000
        mode: global
        networks: [host]
      # The module compares the node's ID for `host` with the swarm's, which differ on dockerd too.
      # The test compares this service's spec and container instead.
      changed_when: false
    - community.docker.docker_container:
        name: tool
        image: "{{ image }}"
        command: sleep 1000
        hostname: toolbox
        networks: [{name: back, links: ["web:www"]}]
    - community.docker.docker_stack:
        name: shop
        resolve_image: never
        compose:
          - version: "3.8"
            services:
              cart: {image: "{{ image }}", command: sleep 1000, secrets: [password]}
            secrets:
              password: {external: true}
