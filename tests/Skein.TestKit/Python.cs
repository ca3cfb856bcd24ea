using System.Diagnostics;

namespace Skein.TestKit;

/// <summary>Runs Python, whose libraries are the tests' independent oracles.</summary>
public static class Python
{
    private static readonly TimeSpan Patience = TimeSpan.FromMinutes(10);

    /// <summary>Returns the first <c>python3</c> on PATH that has all of these modules, or null.</summary>
    public static async Task<string?> FindAsync(params string[] modules)
    {
        const string Check = "import sys, importlib.util; sys.exit(not all(map(importlib.util.find_spec, sys.argv[1:])))";
        foreach (string candidate in OnPath("python3"))
        {
            if ((await RunAsync(candidate, ["-c", Check, .. modules])).ExitCode == 0) return candidate;
        }

        return null;
    }

    /// <summary>Lists the programs on PATH that have one of these names.</summary>
    public static IEnumerable<string> OnPath(params string[] names) => (Environment.GetEnvironmentVariable("PATH") ?? "")
        .Split(Path.PathSeparator).SelectMany(folder => names.Select(name => Path.Combine(folder, name))).Where(File.Exists);

    /// <summary>Runs an interpreter to its end, offline and without telemetry.</summary>
    public static async Task<(int ExitCode, string Output, string Errors)> RunAsync(string python, params string[] arguments)
    {
        var start = new ProcessStartInfo(python, arguments) { RedirectStandardOutput = true, RedirectStandardError = true };
        start.Environment["ORT_DISABLE_TELEMETRY"] = "1";
        start.Environment["HF_HUB_OFFLINE"] = "1";
        using Process process = Process.Start(start)!;
        try
        {
            (Task<string> output, Task<string> errors) = (process.StandardOutput.ReadToEndAsync(), process.StandardError.ReadToEndAsync());
            await process.WaitForExitAsync().WaitAsync(Patience);
            return (process.ExitCode, await output, await errors);
        }
        finally
        {
            process.Kill();
        }
    }
}
