"""`bench advise` and `bench survey`: predict the times on a cluster."""
