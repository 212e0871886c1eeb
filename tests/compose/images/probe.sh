bootstrap python3
