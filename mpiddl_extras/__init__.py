"""What is built on the three packages, which run without it."""
