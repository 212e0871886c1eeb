services:
  base:
    image: probe
    environment: {A: base, B: base}
