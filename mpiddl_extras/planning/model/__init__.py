"""The candidate methods of `advise`, and their step times."""
