@echo off
rem Builds and runs the tests; see .\test --help and CONTRIBUTING.md.
"%~dp0eng\bootstrap.cmd" test %*
