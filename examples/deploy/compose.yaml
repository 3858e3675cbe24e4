# Three replicas of replicated_app.py. Set SECRET, and for the first time only FIRST_DEPLOYMENT=1, which
# allows them to found an empty swarm. Then run one of these:
#
#   docker compose up --detach --build
#   docker stack deploy --compose-file compose.yaml app
#
# Other services on the network, such as a reverse proxy, reach the replicas at app:8000.
#
# After `docker compose down`, the replicas get new volumes and restore the backup, unless you
# removed it with `--volumes`. A named volume exists on one host only. For a stack on several hosts,
# set BACKUP to a URL such as s3://company/app, and add the store's credentials to `environment`.
version: "3.8" # `docker stack deploy` needs it before Docker 23

services:
  app:
    image: replicated-app
    build:
      context: ../..
      dockerfile: examples/deploy/Dockerfile
    environment:
      PEERS: app
      FIRST_DEPLOYMENT: ${FIRST_DEPLOYMENT:-}
      BACKUP: ${BACKUP:-/backup}
      SECRET: ${SECRET:?create one with pyswarm.new_secret()}
    volumes:
      - /data # anonymous, since replicas must not share a state directory
      - backup:/backup
    stop_grace_period: 60s # for open requests, the hand-over of the vote, and the last upload
    restart: unless-stopped
    healthcheck:
      test: ["CMD", "python", "/app/healthcheck.py"]
      interval: 3s
      timeout: 10s
      start_period: 5m
    deploy:
      replicas: 3
      # The name `app` then lists every replica. With a virtual IP, set PEERS to `tasks.app`.
      endpoint_mode: dnsrr
      update_config:
        order: start-first
        parallelism: 1
      rollback_config:
        order: start-first
        parallelism: 1

volumes:
  backup:
