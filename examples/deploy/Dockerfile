# From the root of the repository: docker build -f examples/deploy/Dockerfile -t replicated-app .
FROM python:3.15-slim
COPY pyproject.toml README.md LICENSE /src/
COPY src /src/src
RUN pip install --no-cache-dir "/src[cli,backup,metrics]" fastapi uvicorn \
    && install -d -o 1000 -g 1000 /data /backup
COPY examples/replicated_app.py examples/deploy/healthcheck.py /app/
# The application creates its private state directory here. The root of a volume is often not private.
WORKDIR /data
USER 1000:1000
# Without a shell in between, uvicorn gets the stop signal, and the replica hands over its vote.
# An empty host listens on IPv4 and IPv6, whereas 0.0.0.0 and :: each cover only one of them.
# uvicorn leaves the lifespan only after its requests, so one open stream must not keep it waiting.
CMD ["uvicorn", "replicated_app:app", "--app-dir=/app", "--host=", "--port=8000", "--timeout-graceful-shutdown=10"]
