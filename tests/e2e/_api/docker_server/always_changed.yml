# These tasks report a change on every run, on dockerd too.
- hosts: localhost
  gather_facts: false
  module_defaults:
    group/community.docker.docker:
      docker_host: "{{ address }}"
  tasks:
    # The module compares the key with the swarm's, which is never shown.
    - community.docker.docker_swarm:
        listen_addr: 127.0.0.1:2377
        advertise_addr: 127.0.0.1
        signing_ca_cert: "{{ root_cert }}"
        signing_ca_key: "{{ root_key }}"
    # The module compares the node's ID for `host` with the swarm's.
    - community.docker.docker_swarm_service:
        name: exporter
        image: "{{ image }}"
        command: sleep 1000
        mode: global
        networks: [host]
