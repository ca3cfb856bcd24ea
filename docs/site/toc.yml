# The site's top bar. The side bar is docs/toc.yml.
- name: Documentation
  href: ../README.md
- name: API reference
  uid: Skein.Training
- name: Changelog
  href: ../../CHANGELOG.md
