using System.Collections.Concurrent;
using System.Diagnostics;
using System.Runtime.InteropServices;
using System.Security.Cryptography;
using Skein.Core.Platform;

namespace Skein.EndToEnd;

/// <summary>A <c>skein</c> command that runs as a process of its own, with all that it says.</summary>
/// <remarks>Unless the test has the trait <c>Workers=Cold</c>, the process is a stand-in: see <see cref="StandInServer"/>.</remarks>
internal sealed class SkeinProcess : IAsyncDisposable
{
    public const int Interrupt = 2;
    public const int Kill = 9;
    public const int Terminate = 15;

    private const string Mark = "SKEIN_TEST_MARK";
    private static readonly TimeSpan Patience = TimeSpan.FromSeconds(240);

    // Read once, because Skein.Edge sets a variable in this process. A command with a variable that warm workers lack starts cold.
    private static readonly KeyValuePair<string, string?>[] InitialVariables = [.. new ProcessStartInfo().Environment];

    private readonly Process process;
    private readonly string mark;
    private readonly ConcurrentQueue<string> output = new();
    private readonly ConcurrentQueue<string> errors = new();
    private readonly SemaphoreSlim arrived = new(0);

    private SkeinProcess(ProcessStartInfo start)
    {
        mark = Guid.NewGuid().ToString("N");
        start.RedirectStandardOutput = true;
        start.RedirectStandardError = true;
        start.Environment[Mark] = mark;
        start.Environment[ProcessClaims.TestVariable] = ProcessClaims.CurrentTest;
        process = Process.Start(start)!;
        ProcessClaims.Claim(process.Id, ProcessClaims.CurrentTest);
        process.OutputDataReceived += (_, line) => Add(output, line.Data);
        process.ErrorDataReceived += (_, line) => Add(errors, line.Data);
        process.BeginOutputReadLine();
        process.BeginErrorReadLine();
    }

    /// <summary>The limit for a reaction to a signal or a failure: far below a job's timeout, and ample on a busy machine.</summary>
    public static TimeSpan Prompt { get; } = TimeSpan.FromSeconds(60);

    /// <summary>
    /// The timeout of elastic jobs, which gives their heartbeats the longest allowance. By default, a worker that stalls for half a second
    /// counts as lost. A killed one is noticed at once either way.
    /// </summary>
    public static TimeSpan ElasticTimeout { get; } = TimeSpan.FromSeconds(1500);

    public static string Program { get; } = Path.Combine(AppContext.BaseDirectory, "Skein.Cli.dll");

    /// <summary>The command line that starts <c>skein</c> in the current test.</summary>
    public static string[] Command => WarmWorkers.AreAllowed ? WarmCommandLine : ["dotnet", Program];

    /// <summary>The command line that starts <c>skein</c> on a warm worker, whatever the test's traits.</summary>
    public static string[] WarmCommandLine => StandInServer.IsSupported ? [StandInServer.Script] : ["dotnet", Program];

    public int Id => process.Id;

    public string[] Output => [.. output];

    public string[] Errors => [.. errors];

    /// <summary>The processes that this one started, however many steps removed, as long as they keep their environment.</summary>
    /// <remarks>They are found in <c>/proc</c>, so a test that needs them has the trait <c>Platform=Linux</c>.</remarks>
    public int[] Descendants => [.. Processes().Where(id => id != process.Id && Environ(id).Contains($"{Mark}={mark}"))];

    /// <summary>The worker process of that rank, which this one started.</summary>
    public int Worker(int rank) => Descendants.Single(id => Environ(id).Contains($"RANK={rank}"));

    public static SkeinProcess Start(params string[] arguments) => Start([], arguments);

    public static SkeinProcess Start((string Name, string? Value)[] environment, params string[] arguments) =>
        StartProgram(Command[0], environment, [.. Command[1..], .. arguments]);

    /// <summary>Starts the command, and the ranks that it launches, on warm workers, whatever the test's traits.</summary>
    public static SkeinProcess StartWarm(params string[] arguments) => StartWarmIn("", arguments);

    /// <summary>Like <see cref="StartWarm"/>, in that working directory.</summary>
    public static SkeinProcess StartWarmIn(string folder, params string[] arguments) =>
        StartIn(folder, WarmCommandLine[0], [], [.. WarmCommandLine[1..], .. arguments]);

    public static SkeinProcess StartProgram(string program, (string Name, string? Value)[] environment, params string[] arguments) =>
        StartIn("", program, environment, arguments);

    /// <summary>Starts a program in that folder, or in this process's where it is empty. A variable without a value is not set.</summary>
    public static SkeinProcess StartIn(string folder, string program, (string Name, string? Value)[] environment, params string[] arguments)
    {
        var start = new ProcessStartInfo(program, arguments) { WorkingDirectory = folder };
        Prepare(start);
        if (arguments.Contains("--elastic") || arguments.Contains("--redundancy"))
        {
            start.Environment["SKEIN_TIMEOUT_SECONDS"] = $"{ElasticTimeout.TotalSeconds}";
        }

        foreach (var (name, value) in environment) start.Environment[name] = value;
        return new SkeinProcess(start);
    }

    /// <summary>Gives a program the environment that all of these tests have.</summary>
    public static void Prepare(ProcessStartInfo start)
    {
        start.Environment.Clear();
        foreach ((string name, string? value) in InitialVariables)
        {
            // The tests may themselves run under a launcher.
            bool isOfJob = name.StartsWith("SKEIN_", StringComparison.Ordinal)
                && name is not ("SKEIN_DATA_DIR" or "SKEIN_LIBTORCH" or "SKEIN_PORTABLE" or Mark);
            if (!isOfJob) start.Environment[name] = value;
        }

        start.Environment[StandInServer.Variable] = WarmWorkers.Shared.StandIns?.Address;
        // Many programs here have deliberate faults and side effects, and a check would double the time of each launch.
        start.Environment["SKEIN_CHECK"] = "off";
        // Start-up code is not worth compiling twice, but the loops of a run that lasts seconds are.
        start.Environment["DOTNET_TC_CallCountingDelayMs"] = "0x200";
        // Threads of one process that share their cores with other tests' would wait for each other most of the time.
        start.Environment["OMP_NUM_THREADS"] = "1";
        // Otherwise every timed wait under faketime returns at once, and the runtime's idle threads spin.
        start.Environment["FAKETIME_FORCE_MONOTONIC_FIX"] = "0";
    }

    /// <summary>Runs to the end.</summary>
    public static async Task<(int ExitCode, string[] Output, string[] Errors)> RunAsync(params string[] arguments)
    {
        await using var process = Start(arguments);
        return (await process.ExitAsync(), process.Output, process.Errors);
    }

    /// <summary>A job's secret that is the same in every run.</summary>
    public static string Secret(int number) => Convert.ToHexStringLower(SHA256.HashData(BitConverter.GetBytes(number)));

    public static string[] Environ(int id) => Read($"/proc/{id}/environ");

    /// <summary>A variable of a process's environment; null where it is not set.</summary>
    public static string? Variable(int id, string name) =>
        Environ(id).FirstOrDefault(line => line.StartsWith($"{name}=", StringComparison.Ordinal))?[(name.Length + 1)..];

    public static string[] CommandLine(int id) => Read($"/proc/{id}/cmdline");

    public static IEnumerable<int> Processes() =>
        Directory.EnumerateDirectories("/proc").Select(Path.GetFileName).Where(name => int.TryParse(name, out _)).Select(
            name => int.Parse(name!));

    /// <summary>Sends a signal by its number. Only this class's constants have the same meaning on every system.</summary>
    public static void Signal(int id, int signal) => Assert.Equal(0, SendSignal(id, signal));

    /// <summary>Signals a process that may have exited.</summary>
    public static void TrySignal(int id, int signal) => _ = SendSignal(id, signal);

    public void Signal(int signal) => Signal(process.Id, signal);

    /// <summary>Waits until <paramref name="count"/> lines of either stream satisfy the condition.</summary>
    public async Task WaitForLinesAsync(int count, Func<string, bool> condition)
    {
        using var limit = new CancellationTokenSource(Patience);
        while (Output.Concat(Errors).Count(condition) < count)
        {
            try
            {
                await arrived.WaitAsync(limit.Token);
            }
            catch (OperationCanceledException)
            {
                Assert.Fail($"the lines did not come; so far: {string.Join('\n', Output.Concat(Errors))}");
            }
        }
    }

    /// <summary>Waits until <c>skein federated server</c> listens, and returns its host and port.</summary>
    public async Task<string> AddressAsync()
    {
        const string Begin = "coordinator at https://";
        await WaitForLinesAsync(1, static line => line.StartsWith(Begin, StringComparison.Ordinal));
        return Errors.First(static line => line.StartsWith(Begin, StringComparison.Ordinal))[Begin.Length..].Split(',')[0];
    }

    public Task<int> ExitAsync() => ExitAsync(Patience);

    /// <summary>The exit code, with all output read; the test fails when it takes longer than <paramref name="limit"/>.</summary>
    public async Task<int> ExitAsync(TimeSpan limit)
    {
        using var cancellation = new CancellationTokenSource(limit);
        try
        {
            await process.WaitForExitAsync(cancellation.Token);
        }
        catch (OperationCanceledException)
        {
            Assert.Fail($"still running after {limit}; so far: {string.Join('\n', Output.Concat(Errors))}");
        }

        return process.ExitCode;
    }

    /// <summary>Waits until nothing that this process started runs any more.</summary>
    public async Task NothingLeftAsync(TimeSpan limit)
    {
        for (var clock = Stopwatch.StartNew(); Descendants.Length > 0; await Task.Delay(20))
        {
            Assert.True(
                clock.Elapsed < limit, $"left behind: {string.Join("; ", Descendants.Select(id => string.Join(' ', CommandLine(id))))}");
        }
    }

    public async ValueTask DisposeAsync()
    {
        if (!process.HasExited) process.Kill(entireProcessTree: true);
        await process.WaitForExitAsync();
        int[] orphans = OperatingSystem.IsLinux() ? Descendants : [];
        foreach (int id in orphans) TrySignal(id, Kill);
        if (WarmWorkers.Shared.StandIns is { } standIns) await standIns.WaitForCommandsAsync(Mark, mark);
        process.Dispose();
    }

    private void Add(ConcurrentQueue<string> lines, string? line)
    {
        if (line is null) return;
        lines.Enqueue(line);
        arrived.Release();
    }

    private static string[] Read(string path)
    {
        try
        {
            return File.ReadAllText(path).Split('\0', StringSplitOptions.RemoveEmptyEntries);
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            return [];
        }
    }

    private static int SendSignal(int id, int signal)
    {
        if (!OperatingSystem.IsWindows()) return SendPosixSignal(id, signal);
        SystemProcesses.Current.Send(id, (ProcessSignal)signal);
        return 0;
    }

    [DllImport("libc", EntryPoint = "kill", SetLastError = true)]
    private static extern int SendPosixSignal(int pid, int signal);
}
