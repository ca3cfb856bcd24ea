using System.Globalization;
using System.Text.RegularExpressions;

namespace Skein.Checkout;

/// <summary>Measures a suite's CPU time and the .NET processes that it starts, on Linux. Suites overlap, so durations say little.</summary>
internal sealed partial class SuiteCost : IDisposable
{
    private readonly string mark = $"TEST_SUITE={Guid.NewGuid():N}";
    private readonly string timesFile = Path.GetTempFileName();

    // Every .NET process creates a socket named dotnet-diagnostic-PID-… as it starts.
    private readonly FileSystemWatcher sockets = new(Path.GetTempPath(), "dotnet-diagnostic-*");
    private int starts;

    /// <summary>The shares of the suite's test methods.</summary>
    public TestCosts Tests { get; } = new();

    /// <summary>Returns the command that runs <paramref name="command"/> and measures it.</summary>
    public Command Measure(Command command)
    {
        if (!OperatingSystem.IsLinux()) return command;
        sockets.Created += (_, socket) => CountStart(socket.Name!.Split('-')[2]);
        sockets.EnableRaisingEvents = true;
        return command with
        {
            Program = "sh",
            Arguments = ["-c", "\"$@\"; code=$?; times >\"$0\"; exit $code", timesFile, command.Program, .. command.Arguments],
            Variables = [.. command.Variables, mark, Tests.Variable],
            Started = Tests.Start,
        };
    }

    /// <summary>Returns the end of the suite's summary.</summary>
    public string Describe() => ReadSeconds() is { } seconds ? $" (CPU: {seconds:0} s, .NET processes: {starts})" : "";

    /// <summary>Returns the suite's CPU time, without processes that outlived their parents; null if it was not measured.</summary>
    public double? ReadSeconds()
    {
        MatchCollection times = Time().Matches(File.ReadAllText(timesFile));
        if (times.Count == 0) return null;
        return times.Sum(static time => (60 * Parse(time.Groups["minutes"])) + Parse(time.Groups["seconds"]));

        static double Parse(Group number) => double.Parse(number.Value.Replace(',', '.'), CultureInfo.InvariantCulture);
    }

    public void Dispose()
    {
        Tests.Dispose();
        sockets.Dispose();
        File.Delete(timesFile);
    }

    private void CountStart(string process)
    {
        try
        {
            if (File.ReadAllText($"/proc/{process}/environ").Contains(mark, StringComparison.Ordinal)) Interlocked.Increment(ref starts);
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            // It has exited already, or belongs to another user.
        }
    }

    [GeneratedRegex(@"(?<minutes>\d+)m(?<seconds>[\d.,]+)s")]
    private static partial Regex Time();
}
