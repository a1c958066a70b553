"""`renewals` renews leases, `validity` decides when one is lost, and `removals` deletes the keys of released locks."""
