"""Internal: the clients of S3, GCS and Azure, with their settings and credentials."""
