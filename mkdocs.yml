# The manual as a site: make docs
site_name: mpiddl
site_dir: out/site
use_directory_urls: false
hooks: [docs/scripts/site_hooks.py]
extra_css: [site.css]
theme:
  name: readthedocs
  highlightjs: false # it would come from another server
exclude_docs: |
  *.py
  __pycache__/
not_in_nav: /source/
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn
markdown_extensions:
  - md_in_html
  - pymdownx.arithmatex: { generic: true, inline_syntax: [dollar], block_syntax: [dollar] }
  - pymdownx.betterem: { smart_enable: all } # f* starts no emphasis
  - pymdownx.escapeall
  - pymdownx.highlight: { noclasses: true }
  - pymdownx.superfences
  - toc:
      permalink: true
      slugify: !!python/object/apply:pymdownx.slugs.slugify { kwds: { case: lower } } # as on GitHub
nav:
  - index.md
  - Learn:
      - course/index.md
      - course/1-synchronous-sgd.md
      - course/2-local-sgd.md
      - course/3-staleness.md
      - course/4-gossip.md
      - course/5-unbiased-compression.md
      - course/6-error-feedback.md
      - course/7-allreduce.md
      - course/8-overlap.md
      - course/9-table-of-rates.md
      - course/10-which-is-fastest.md
      - The notebook: course/notebook.md
      - course/answers.md
  - Compare and check:
      - bench.md
      - bench-checks.md
      - predict.md
      - theory.md
      - extending.md
  - Train:
      - training.md
      - variants.md
      - clusters.md
  - Look up:
      - files.md
      - performance.md
      - api.md
      - theorems.md
      - rates.md
  - Extras:
      - pytorch.md
      - rules.md
      - proofs.md
      - claims.md
      - logs.md
      - planning.md
  - Maintain:
      - source/CONTRIBUTING.md.md
      - architecture.md
      - source/CHANGELOG.md.md
