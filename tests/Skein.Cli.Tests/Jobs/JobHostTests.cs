using System.Collections.Concurrent;
using System.Globalization;
using Microsoft.Extensions.Logging;
using Skein.Core.Notices;
using Skein.Core.Runs;
using Skein.Jobs.Commands;
using Skein.TestKit;

namespace Skein.Cli.Tests;

/// <summary>What a <see cref="JobRunner"/> does to the process that hosts it.</summary>
public sealed class JobHostTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-host-").FullName;
    private readonly TextWriter output = Console.Out, error = Console.Error;
    private readonly StringWriter console = new();
    private readonly Listener listener = new();

    public JobHostTests()
    {
        Console.SetOut(console);
        Console.SetError(console);
    }

    private JobRunner Runner => new()
    {
        Command = ["dotnet", Path.Combine(AppContext.BaseDirectory, "Skein.Cli.dll")],
        Logger = listener,
        Progress = listener,
    };

    public void Dispose()
    {
        Console.SetOut(output);
        Console.SetError(error);
        console.Dispose();
        Directory.Delete(folder, recursive: true);
    }

    [Fact]
    public Task One_worker_reports_to_the_host_and_not_to_the_console() => ReportsAsync(workers: 1);

    [Fact]
    [Trait("Tier", "Full")]
    [Trait("Duration", "Long")]
    public Task Launched_workers_report_to_the_host_and_not_to_the_console() => ReportsAsync(workers: 2);

    [Fact]
    public async Task A_map_without_a_logger_names_a_column_that_may_be_misread()
    {
        string input = Directory.CreateDirectory(Path.Combine(folder, "rows")).FullName;
        await File.WriteAllTextAsync($"{input}/train.csv", "item1,country\n1,DE\n2,NA\n", TestContext.Current.CancellationToken);

        await new JobRunner().MapAsync<Tuple<int>, Tuple<int>>(
            input, Path.Combine(folder, "mapped"), static row => [row], new() { KeepColumns = true },
            TestContext.Current.CancellationToken);

        MessageAssert.Names("'country'…NA", console.ToString());
    }

    [Fact]
    public async Task Cancelling_one_worker_without_checkpoint_options_saves() =>
        Assert.Equal(ExitCodes.Saved, await CancelAsync(workers: 1));

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Cancelling_saves_and_stops_launched_workers() => Assert.Equal(ExitCodes.Saved, await CancelAsync(workers: 2));

    [Fact]
    public async Task A_job_that_is_cancelled_before_it_starts_changes_no_file()
    {
        JobResult result = await Runner.RunAsync(Job(workers: 1), new CancellationToken(canceled: true));
        Assert.Equal(ExitCodes.Interrupted, result.ExitCode);
        Assert.Empty(Directory.GetFileSystemEntries(folder));
    }

    [Fact]
    [Trait("Platform", "Linux")]
    public async Task A_host_can_ask_for_the_console_and_the_signals()
    {
        JobRunner runner = Runner with { UseConsole = true, HandleSignals = true };
        await runner.RunAsync(Job(workers: 1), TestContext.Current.CancellationToken);
        Assert.Contains("held-out rows", console.ToString(), StringComparison.Ordinal);
        Assert.Empty(listener.Lines);
        Assert.True(listener.SawSignalHandler);
    }

    [Fact]
    public void Each_code_has_its_own_event_number_in_every_release()
    {
        const string Text = "left out 'Größe {0} [bad-rows]' [bad-rows]";
        Notice[] notices = [.. Enum.GetValues<NoticeCode>().Select(static code => new Notice(code, Text))];
        var log = new JobLog(listener, static text => text);
        foreach (Notice notice in notices) log.Write(NoticeTag.Format(notice));

        Assert.Equal(notices.Select(Describe), listener.Notices);
        Assert.Distinct(listener.Numbers.Values);
        Assert.Equal(16880, listener.Numbers["unused-column"]);
    }

    [Fact]
    public async Task Messages_do_not_name_the_temporary_file_of_the_rows()
    {
        var rows = Enumerable.Range(0, 60).Select(static row => new { X = Math.Sqrt(row), Y = row % 2 });
        JobSpec job = new() { Target = "Y", Model = "trees", Trees = 1, RunDirectory = Path.Combine(folder, "run") };
        using TableModel model = await Runner.TrainAsync(rows, job, TestContext.Current.CancellationToken);

        Assert.Contains((LogLevel.Information, "the data: 48 training and 12 held-out rows"), listener.Lines);
    }

    private static (string?, string?, string?) Describe(Notice notice) => (notice.Code, notice.Code, notice.Text);

    private JobSpec Job(int workers) => new()
    {
        Workload = Repository.PathOf("data/penguins.csv"),
        Target = "species",
        Workers = workers,
        Epochs = 2,
        RunDirectory = Path.Combine(folder, "run"),
    };

    private async Task ReportsAsync(int workers)
    {
        JobSpec job = Job(workers) with { Resume = true, WeightColumn = "body_mass_g", SkipBadRows = true };
        // Only rank 1 warns of this, and its output is not shown.
        if (workers > 1) Directory.CreateDirectory(Path.Combine(job.RunDirectory!, RunFiles.RankRecorder(1)));
        JobResult result = await (Runner with { Verbose = true }).RunAsync(job, TestContext.Current.CancellationToken);

        Assert.Equal("", console.ToString());
        Assert.False(listener.SawSignalHandler);
        Assert.Single(listener.Lines, static line => line.Text.EndsWith("held-out rows", StringComparison.Ordinal));
        Assert.Contains(listener.Lines, static line => line.Level == LogLevel.Information && ProgressLine.Matches(line.Text));
        Assert.Contains(listener.Lines, static line => line.Text.StartsWith("no checkpoint to resume from", StringComparison.Ordinal));
        Assert.Equal(workers > 1, listener.Lines.Any(static line => line.Level == LogLevel.Warning));
        Assert.Equal(result.Summary!.Notices.Select(Describe).Order(), listener.Notices.Order());
        Assert.Contains(listener.Notices, static logged => logged.Id == "unused-rows");
        Assert.Equal(workers > 1, listener.Notices.Any(static logged => logged.Id == "runtime-event"));
        StepLine last = RunReader.ReadSteps(Path.Combine(result.RunDirectory!, RunFiles.Metrics))[^1];
        JobProgress reported = listener.Steps.Last();
        Assert.Equal((result.Summary.Steps, 1, 2), (reported.Step, reported.Epoch, reported.Epochs));
        Assert.Equal(last.Loss!.Value, reported.Loss, 1e-5);
    }

    private async Task<int> CancelAsync(int workers)
    {
        using var cancellation = new CancellationTokenSource();
        listener.Stepped = cancellation.Cancel;
        var endless = new JobSpec { Epochs = 1_000_000, Workers = workers, RunDirectory = Path.Combine(folder, "run") };
        JobResult result = await Runner.RunAsync(endless, cancellation.Token);
        Assert.Equal("", console.ToString());
        Assert.Null(result.Summary);
        Assert.Null(result.Failure);
        return result.ExitCode;
    }

    private sealed class Listener : ILogger, IProgress<JobProgress>
    {
        public ConcurrentQueue<(LogLevel Level, string Text)> Lines { get; } = new();

        public ConcurrentQueue<(string? Id, string? Code, string? Text)> Notices { get; } = new();

        public ConcurrentDictionary<string, int> Numbers { get; } = new();

        public ConcurrentQueue<JobProgress> Steps { get; } = new();

        public Action? Stepped { get; set; }

        /// <summary>Whether this process caught SIGUSR1 during a step. The runtime catches SIGINT and SIGTERM itself.</summary>
        public bool SawSignalHandler { get; private set; }

        public void Report(JobProgress value)
        {
            const int User1 = 10;
            Steps.Enqueue(value);
            Stepped?.Invoke();
            if (!OperatingSystem.IsLinux()) return;
            string caught = File.ReadLines("/proc/self/status").First(static line => line.StartsWith("SigCgt", StringComparison.Ordinal));
            SawSignalHandler |= (ulong.Parse(caught[8..], NumberStyles.HexNumber, CultureInfo.InvariantCulture) & (1 << (User1 - 1))) != 0;
        }

        public void Log<TState>(
            LogLevel logLevel, EventId eventId, TState state, Exception? exception, Func<TState, Exception?, string> formatter)
        {
            Lines.Enqueue((logLevel, formatter(state, exception)));
            if (eventId.Id == 0) return;
            Numbers[eventId.Name!] = eventId.Id;
            var fields = ((IEnumerable<KeyValuePair<string, object?>>)state!).ToDictionary();
            Notices.Enqueue((eventId.Name, (string?)fields["Code"], (string?)fields["Text"]));
        }

        public bool IsEnabled(LogLevel logLevel) => true;

        public IDisposable? BeginScope<TState>(TState state) where TState : notnull => null;
    }
}
