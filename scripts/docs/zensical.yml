# The settings of the documentation site. build_site.py adds the navigation.
site_name: Quipu
site_description: A distributed counter service

theme:
  logo: icon.svg
  favicon: icon.svg
  font: false # do not load fonts from another site
  features: [content.code.copy, navigation.footer, navigation.sections, search.highlight, toc.integrate]

# The pages are also read on GitHub, so enable only syntax that it has, and generate the same anchors.
markdown_extensions:
  - tables
  - sane_lists
  - pymdownx.highlight
  - pymdownx.magiclink
  - pymdownx.superfences
  - toc:
      permalink: true
      slugify: {object: pymdownx.slugs.slugify, kwds: {case: lower}}
