using System.Globalization;
using System.Xml.Linq;

namespace Skein.Checkout;

/// <summary>Estimates the CPU time of each test method of a suite, by sampling the suite's processes on Linux.</summary>
/// <remarks>
/// A test claims a process that it has started or borrowed with a line <c>PID METHOD</c> in the file that <see cref="Variable"/> names.
/// All other time is divided among the tests that ran during a sample, by their durations within it.
/// </remarks>
internal sealed class TestCosts : IDisposable
{
    private static readonly TimeSpan Interval = TimeSpan.FromSeconds(2);

    private readonly string claimsFile = Path.GetTempFileName();
    private readonly StreamReader claims;
    private readonly Dictionary<int, string> owners = [];
    private readonly Dictionary<string, double> claimedSeconds = [];
    private readonly List<Period> samples = [];
    private readonly PeriodicTimer timer = new(Interval);
    private Task sampling = Task.CompletedTask;

    public TestCosts() => claims = new(new FileStream(claimsFile, FileMode.Open, FileAccess.Read, FileShare.ReadWrite));

    /// <summary>The suite's environment variable, as <c>NAME=VALUE</c>.</summary>
    public string Variable => $"TEST_PROCESS_CLAIMS={claimsFile}";

    /// <summary>Starts to sample the suite that runs as this process.</summary>
    public void Start(int suite) => sampling = SampleAsync(suite);

    /// <summary>Stops sampling, and returns the seconds of each method in xUnit's report.</summary>
    public Dictionary<string, double> Finish(XDocument report)
    {
        timer.Dispose();
        sampling.Wait();
        var tests = (
            from test in report.Descendants("test")
            where test.Attribute("start-rtf") is not null
            select new
            {
                Method = $"{test.Attribute("type")?.Value}.{test.Attribute("method")?.Value}",
                Start = (DateTimeOffset)test.Attribute("start-rtf")!,
                End = (DateTimeOffset)test.Attribute("finish-rtf")!,
            }).ToArray();

        Dictionary<string, double> seconds = new(claimedSeconds);
        foreach (Period sample in samples)
        {
            var running = Array.FindAll(tests, test => sample.Overlap(test.Start, test.End) > TimeSpan.Zero);
            double allSeconds = running.Sum(test => sample.Overlap(test.Start, test.End).TotalSeconds);
            foreach (var test in running)
            {
                double share = sample.Overlap(test.Start, test.End).TotalSeconds / allSeconds;
                seconds[test.Method] = seconds.GetValueOrDefault(test.Method) + (share * sample.UnclaimedSeconds);
            }
        }

        return seconds;
    }

    public void Dispose()
    {
        timer.Dispose();
        sampling.Wait();
        claims.Dispose();
        File.Delete(claimsFile);
    }

    private async Task SampleAsync(int suite)
    {
        var before = new ProcessTimes();
        DateTimeOffset start = DateTimeOffset.UtcNow;
        while (await timer.WaitForNextTickAsync())
        {
            var now = new ProcessTimes();
            DateTimeOffset end = DateTimeOffset.UtcNow;
            ReadClaims();
            double unclaimed = CountSeconds(suite, before, now);
            foreach ((int process, string method) in owners)
            {
                double seconds = CountSeconds(process, before, now);
                claimedSeconds[method] = claimedSeconds.GetValueOrDefault(method) + seconds;
                unclaimed -= seconds;
                // The system may give its number to another process.
                if (!Directory.Exists($"/proc/{process}")) owners.Remove(process);
            }

            samples.Add(new(start, end, Math.Max(0, unclaimed)));
            before = now;
            start = end;
        }
    }

    // The sum falls when a process loses its parent.
    private static double CountSeconds(int process, ProcessTimes before, ProcessTimes now) =>
        Math.Max(0, now.SumTree(process) - before.SumTree(process));

    private void ReadClaims()
    {
        while (claims.ReadLine() is { } line)
        {
            if (line.Split(' ') is [var number, var method] && int.TryParse(number, CultureInfo.InvariantCulture, out int process))
            {
                owners[process] = method;
            }
        }
    }

    private sealed record Period(DateTimeOffset Start, DateTimeOffset End, double UnclaimedSeconds)
    {
        public TimeSpan Overlap(DateTimeOffset start, DateTimeOffset end) => (end < End ? end : End) - (start > Start ? start : Start);
    }
}
