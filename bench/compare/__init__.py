"""Compare variants and compressors: `sweep`, `cells`, `compressors`, `edges`."""
