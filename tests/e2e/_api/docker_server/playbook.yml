- hosts: localhost
  gather_facts: false
  module_defaults:
    group/community.docker.docker:
      docker_host: "{{ address }}"
  tasks:
    - community.docker.docker_swarm:
        listen_addr: 127.0.0.1:2377
        advertise_addr: 127.0.0.1
        task_history_retention_limit: 3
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
        endpoint_mode: dnsrr
        user: guest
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
