set -eu
PATH=$(echo /usr/lib/postgresql/*/bin):$PATH
cd /var/lib/postgresql
if [ ! -d shop ]; then
  rm -rf new # left by an interrupted first start
  initdb --no-locale --encoding=UTF8 --auth=scram-sha-256 --pwfile=/run/secrets/db.password new
  echo "host all all samenet scram-sha-256" >> new/pg_hba.conf
  mv new shop
fi
exec postgres -D shop -c listen_addresses='*' -c unix_socket_directories=
