# The manual as a site: `make docs` builds it into build/site. The pages also read well as plain Markdown.
site_name: totemd
site_description: Cluster membership, ordered messages and quorum, compatible with corosync
site_dir: build/site
# Plain .html links, so that the site works from the file system too.
use_directory_urls: false
exclude_docs: |
  site_*.py
  __pycache__/

theme:
  name: readthedocs
  highlightjs: false
  navigation_depth: 3
extra_css: [site.css]

# The hooks also build the navigation, from docs/index.md.
hooks: [docs/site_hooks.py]

plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          paths: [src]
          options:
            docstring_style: null
            heading_level: 3
            members_order: source
            inherited_members: true
            filters: ["!^_", "!^call$"]
            show_if_no_docstring: true
            show_root_heading: true
            show_root_full_path: false
            show_signature_annotations: true
            show_bases: false
            show_source: false

markdown_extensions:
  - tables
  - pymdownx.superfences
  - pymdownx.highlight: {noclasses: true}
  # The same anchors as on a forge, so that one link works in both places.
  - toc:
      permalink: true
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}

validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn
