"""The parts of `benches/limits.py`."""
