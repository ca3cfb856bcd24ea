@echo off
rem Runs the skein command of this checkout, after building it when a source is newer than the last build.
if "%~1"=="install" goto install
call "%~dp0eng\bootstrap.cmd" build-command
if %errorlevel% neq 0 exit /b %errorlevel%
setlocal
set "SKEIN_INVOKED_AS=%~0"
dotnet "%~dp0artifacts\bin\Skein.Cli\release\Skein.Cli.dll" %*
exit /b %errorlevel%

:install
"%~dp0eng\bootstrap.cmd" %*
