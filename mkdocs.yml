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
  - Overview and limits: source/README.md.md
  - contents.md
  - Learn:
      - About the course: course/index.md
      - course/1-synchronous-sgd.md
      - course/2-local-sgd.md
      - course/3-staleness.md
      - course/4-gossip.md
      - course/5-unbiased-compression.md
      - course/6-error-feedback.md
      - course/7-your-own-rule.md
      - course/8-allreduce.md
      - course/9-overlap.md
      - course/10-table-of-rates.md
      - course/11-proof-to-network.md
      - course/12-which-is-fastest.md
      - course/prediction.md
      - The notebook: course/notebook.md
      - course/own-program.md
      - course/algorithms.md
      - course/answers.md
  - The bench:
      - study/bench.md
      - study/own-data.md
      - study/sweep.md
      - study/library.md
      - In detail:
          - reference/bench-reference.md
          - reference/bench-checks.md
          - reference/bench-experiments.md
          - reference/schedules.md
  - The theory:
      - Verify the theory: maintain/theory.md
      - reference/survey-rates.md
      - reference/theorems.md
      - reference/survey-formulas.md
      - study/own-proof.md
      - reference/applying-theorems.md
  - Train:
      - train/training.md
      - train/allreduce.md
      - train/uneven.md
      - train/gpu.md
      - train/clusters.md
      - In detail:
          - reference/training-reference.md
          - reference/memory.md
  - Look up:
      - reference/variants.md
      - reference/commands.md
      - api.md
      - reference/recipes.md
      - reference/recipe-claims.md
      - reference/performance.md
      - reference/break-even.md
      - reference/versions.md
      - reference/files.md
      - reference/glossary.md
      - source/CHANGELOG.md.md
  - "Extra: your own algorithm":
      - study/rules.md
      - study/compare.md
      - study/papers.md
      - study/formulas.md
      - study/proofs.md
      - study/stale.md
      - In detail:
          - reference/rules-reference.md
          - reference/compare-reference.md
          - reference/proofs-reference.md
  - "Extra: PyTorch":
      - train/launch.md
      - train/auto.md
      - train/rules.md
      - study/torch-problem.md
      - In detail:
          - reference/launch-reference.md
          - reference/local-steps-reference.md
          - reference/auto-reference.md
          - reference/rule-optimizer.md
  - "Extra: further tools":
      - study/claims.md
      - train/logging.md
      - train/checkpoints.md
      - train/scaling.md
      - train/advise.md
      - In detail:
          - reference/claims-reference.md
          - reference/reading-logs.md
          - reference/advise-reference.md
  - Maintain:
      - source/CONTRIBUTING.md.md
      - maintain/architecture.md
      - maintain/proofs-mathematics.md
      - maintain/calibration.md
      - maintain/mutants.md
      - maintain/ci.md
      - maintain/releases.md
