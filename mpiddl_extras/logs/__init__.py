"""`theory ask` and `theory check`: a user's own constants and training logs."""
