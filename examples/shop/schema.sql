-- Every deployment runs this file while the previous version still serves, so only add to it.
CREATE TABLE IF NOT EXISTS orders (id text PRIMARY KEY);
