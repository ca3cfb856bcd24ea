// The logic of ./skein, ./install and ./test. The scripts eng/bootstrap and eng/bootstrap.cmd build this program, and start it with
// the root of the checkout as its first argument.
using Skein.Checkout;

Environment.SetEnvironmentVariable("DOTNET_CLI_TELEMETRY_OPTOUT", "1");
Environment.SetEnvironmentVariable("DOTNET_NOLOGO", "1");
// Windows would use the console's code page.
if (Console.IsOutputRedirected) Console.SetOut(new StreamWriter(Console.OpenStandardOutput()) { AutoFlush = true });
try
{
    return args.Skip(1).ToArray() switch
    {
        ["is-current"] => Repository.HasChangedSince(typeof(Repository).Assembly.Location, "eng/Checkout/*.cs*") ? 1 : 0,
        ["build-command"] => CommandBuild.Update(),
        ["build-tests"] => TestBuild.Precompiled(TestBuild.Solution),
        ["build-tests", "--analyze"] => TestBuild.Analyzed(isSmoke: false),
        ["build-tests", "--analyze", "--smoke"] => TestBuild.Analyzed(isSmoke: true),
        ["quick-dotnet", .. var arguments] => QuickDotnet.Command(arguments).Run(),
        ["install", .. var arguments] => Installation.Run(arguments),
        ["test", .. var arguments] => TestRun.Run(arguments),
        _ => throw new ScriptException("run ./skein, ./install or ./test instead of this program", ScriptException.BadUsage),
    };
}
catch (Exception error) when (error is ScriptException or IOException or UnauthorizedAccessException)
{
    Console.Error.WriteLine($"skein: {error.Message}");
    return (error as ScriptException)?.ExitCode ?? 1;
}
