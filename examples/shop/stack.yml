# A web shop that is updated without a failed request: nginx with TLS, a gunicorn application with a
# migration job, and PostgreSQL. Build the image from the Dockerfile, or install its packages on nodes
# that run as root, and set IMAGE=host to run the tasks as processes.
#
#   pyswarm secret create site.key site.key
#   pyswarm secret create site.crt site.crt
#   openssl rand -hex 16 | pyswarm secret create db.password -
#   IMAGE=registry.example/shop VERSION=1 pyswarm stack deploy --ordered -c stack.yml shop

x-application: &application
  image: ${IMAGE:?}
  user: www-data
  working_dir: /srv
  environment: {VERSION: "${VERSION:?}"}
  secrets: [db.password]
  configs:
    - {source: app.py, target: /srv/app.py}
    - {source: schema.sql, target: /srv/schema.sql}

services:
  proxy:
    image: ${IMAGE:?}
    user: www-data
    command: /usr/sbin/nginx -e stderr -c /srv/nginx.conf
    stop_signal: SIGQUIT # nginx then finishes its requests
    ports: ["443:8443"]
    tmpfs: [/tmp]
    secrets: [site.key, site.crt]
    configs: [{source: nginx.conf, target: /srv/nginx.conf}]
    healthcheck: {test: [CMD, busybox, wget, -qO-, "http://127.0.0.1:8080"], start_period: 1m}
    depends_on: {app: {condition: service_healthy}}
    deploy:
      replicas: 2
      update_config: {order: start-first}
      rollback_config: {order: start-first}

  app:
    <<: *application
    command: /usr/bin/gunicorn --workers 3 --bind :8000 app:application
    healthcheck: {test: [CMD, busybox, wget, -qO-, "http://127.0.0.1:8000/version"], start_period: 1m}
    depends_on: {migrate: {condition: service_completed_successfully}}
    deploy:
      replicas: 2
      update_config: {order: start-first, failure_action: rollback}
      rollback_config: {order: start-first}

  migrate:
    <<: *application
    command: /usr/bin/python3 app.py
    depends_on: {db: {condition: service_healthy}}

  db:
    image: ${IMAGE:?}
    user: postgres
    command: sh /srv/postgres.sh
    stop_signal: SIGINT # PostgreSQL then does not wait for its clients to leave
    volumes: ["rows:/var/lib/postgresql"]
    secrets: [db.password]
    configs: [{source: postgres.sh, target: /srv/postgres.sh}]
    healthcheck: {test: "/usr/lib/postgresql/*/bin/pg_isready -h 127.0.0.1", start_period: 5m}

volumes:
  rows:

secrets:
  site.key: {external: true}
  site.crt: {external: true}
  db.password: {external: true}

configs:
  app.py: {file: app.py}
  schema.sql: {file: schema.sql}
  nginx.conf: {file: nginx.conf}
  postgres.sh: {file: postgres.sh}
