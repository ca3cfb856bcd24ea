using System.CommandLine;
using System.Diagnostics;
using System.Text.Json;
using Skein.Collectives;
using Skein.Hosting.Launching;

namespace Skein.Benchmarks;

/// <summary>Runs a hidden command of this program as the ranks of a job, each with one compute thread.</summary>
internal static class MeasuredRanks
{
    /// <summary>Returns what rank 0 has written, as JSON, to the file that the command's first argument names.</summary>
    /// <param name="command">The command's name.</param>
    /// <param name="work">The command's second argument, as JSON.</param>
    /// <param name="processes">The number of ranks.</param>
    /// <param name="cancellationToken">Ends the ranks.</param>
    /// <param name="variables">More for the ranks' environment.</param>
    /// <exception cref="InvalidOperationException">A rank failed.</exception>
    public static async Task<TResult> RunAsync<TWork, TResult>(
        string command, TWork work, int processes, CancellationToken cancellationToken,
        params KeyValuePair<string, string>[] variables)
    {
        string path = Path.GetTempFileName();
        try
        {
            LaunchOutcome outcome = await Launcher.RunAsync(
                new LaunchOptions
                {
                    Program = Environment.ProcessPath!,
                    Arguments = [typeof(MeasuredRanks).Assembly.Location, command, path, JsonSerializer.Serialize(work)],
                    ProcessesPerNode = processes,
                    Output = LaunchOutput.RankZero,
                    Environment = new Dictionary<string, string>(variables) { ["OMP_NUM_THREADS"] = "1" },
                },
                cancellationToken);
            if (outcome.ExitCode != 0) throw new InvalidOperationException($"{work} failed: {outcome.Failure}");
            return JsonSerializer.Deserialize<TResult>(await File.ReadAllTextAsync(path, cancellationToken))!;
        }
        finally
        {
            File.Delete(path);
        }
    }

    /// <summary>Creates the hidden command for <see cref="RunAsync"/>. It passes the work and the result's file to a function.</summary>
    public static Command CreateWorker<TWork>(string name, Func<TWork, string, CancellationToken, Task> measure)
    {
        Argument<string> output = new("output"), work = new("work");
        var command = new Command(name) { output, work };
        command.Hidden = true;
        command.SetAction((parsed, token) =>
            measure(JsonSerializer.Deserialize<TWork>(parsed.GetRequiredValue(work))!, parsed.GetRequiredValue(output), token));
        return command;
    }

    /// <summary>Lets all ranks begin together, and returns how many seconds the slowest takes. Collective.</summary>
    public static double SlowestOf(ProcessGroup group, Action action)
    {
        group.Barrier();
        long start = Stopwatch.GetTimestamp();
        action();
        Span<double> seconds = [Stopwatch.GetElapsedTime(start).TotalSeconds];
        group.AllReduce(seconds, ReduceOperation.Max);
        return seconds[0];
    }
}
