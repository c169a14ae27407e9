"""Do runs follow the scaling laws? `--only laws`."""
