version: "3.8"
services:
  web:
    image: acme/web
    ports:
      - "8090-8091:80"
      - "127.0.0.1::90"
      - ":91"
      - "[::1]:70:70"
      - "6061:6060/UDP"
      - "0:44"
      - "0.0.0.0:3000-3001:3000-3001"
      - "7000-7001:7000-7001/sctp"
      - "${P}:81"
      - "${EMPTY}:82"
      - target: "${P}"
        published: ${P}
        protocol: udp
