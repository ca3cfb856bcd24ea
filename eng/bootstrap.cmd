@echo off
rem Runs the program in eng\Checkout, which holds the logic of skein.cmd and test.cmd, and first builds it if necessary.
setlocal
set "checkout_program=%~dp0..\artifacts\checkout\bin\Checkout\release\Checkout.dll"
dotnet "%checkout_program%" "%~dp0.." is-current >nul 2>&1
if %errorlevel% equ 0 goto run

rem With a home directory of its own, the SDK does not need the user's to be writable.
setlocal
cd /d "%~dp0.." 2>nul
set "DOTNET_CLI_HOME=%~dp0..\artifacts\checkout"
set DOTNET_CLI_TELEMETRY_OPTOUT=1
set DOTNET_GENERATE_ASPNET_CERTIFICATE=false
if not exist "%DOTNET_CLI_HOME%" mkdir "%DOTNET_CLI_HOME%"
dotnet --version >nul 2>&1
if %errorlevel% neq 0 goto no_sdk
dotnet build "%~dp0Checkout" "@%~dp0Checkout\bootstrap.rsp" >"%DOTNET_CLI_HOME%\build.log" 2>&1
if %errorlevel% neq 0 goto not_built
endlocal

:run
dotnet "%checkout_program%" "%~dp0.." %*
exit /b %errorlevel%

:no_sdk
>&2 echo skein: the .NET 11 SDK was not found on PATH: install it from https://dotnet.microsoft.com/download
exit /b 1

:not_built
>&2 echo skein: eng\Checkout could not be built:
>&2 type "%DOTNET_CLI_HOME%\build.log"
exit /b 1
