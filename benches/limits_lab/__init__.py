"""The parts of `benches/limits.py` and `benches/cluster_cost.py`."""
