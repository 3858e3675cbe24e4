FROM debian:12-slim
RUN apt-get update \
 && apt-get install -y --no-install-recommends busybox-static gunicorn nginx postgresql python3-psycopg2 \
 && rm -rf /var/lib/apt/lists/* /var/lib/postgresql/*
