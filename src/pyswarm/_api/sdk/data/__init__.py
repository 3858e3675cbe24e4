"""Internal: an application's own objects, with their caches, transactions and controllers."""
