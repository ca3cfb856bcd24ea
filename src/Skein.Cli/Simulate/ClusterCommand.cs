using System.CommandLine;
using Skein.Cli.Observability;
using Skein.Collectives;
using Skein.Collectives.Primitives;
using Skein.Collectives.Simulation;
using Skein.Hosting.Launching;
using Skein.Jobs.Settings;

namespace Skein.Cli.Simulate;

/// <summary><c>skein simulate</c>: how long collectives and training would take on a cluster that is not there.</summary>
/// <remarks>
/// In a simulated training step, the forward pass takes one third of the time and the backward pass two thirds. Gradient buckets are
/// reduced during the backward pass.
/// </remarks>
internal static class ClusterCommand
{
    private static readonly Option<int> Ranks = NewOption.WithDefault(
        "--ranks", "N", $"Number of ranks, up to {SimulatedCluster.MostRanks}", 8);
    private static readonly Option<int?> Hosts = NewOption.Number<int?>(
        "--hosts", "H", "Number of hosts that the ranks are spread over [default: one host per rank]");
    private static readonly Option<string> Bandwidth = NewOption.WithDefault(
        "--bandwidth", "B", "Network bandwidth per host, in each direction", "25Gbit");
    private static readonly Option<string> Latency = NewOption.WithDefault(
        "--latency", "L", "One-way latency between hosts", "10us");
    private static readonly Option<double> Loss = NewOption.WithDefault("--loss", "P", "Fraction of packets lost between hosts", 0.0);
    private static readonly Option<string> Algorithm = NewOption.WithDefault(
        "--algorithm", "A", "All-reduce algorithm: auto, ring, halving-doubling, tree, hierarchical or bruck", "auto");
    private static readonly Option<string> Sizes = NewOption.WithDefault(
        "--sizes", "S", "Comma-separated message sizes per rank", "4KiB,64KiB,1MiB,16MiB,100MiB");
    private static readonly Option<long> Parameters = NewOption.Required<long>(
        "--parameters", "P", "Number of model parameters; each gradient takes 4 bytes");
    private static readonly Option<double> StepSeconds = NewOption.Required<double>(
        "--step-seconds", "S", "Step time of a single rank without communication, in seconds");
    private static readonly Option<double> BucketMib = NewOption.WithDefault(
        "--bucket-mib", "M", "Gradient bucket size in MiB", 25.0);
    private static readonly Option<string?> Plot = NewOption.Text(
        "--plot", "FILE", "Plot scaling efficiency against the number of ranks to this file (.svg or .png)");

    public static Command Create() => new("simulate", "Simulate collectives on a virtual cluster")
    {
        NewCommand.Of(
            "allreduce", "Simulate the duration of an all-reduce at each message size",
            [Ranks, Hosts, Bandwidth, Latency, Loss, Algorithm, Sizes], static parsed => RunAsync(() => ShowAllReduce(parsed))),
        NewCommand.Of(
            "train", "Simulate the step time of data-parallel training as the number of ranks grows",
            [Ranks, Hosts, Bandwidth, Latency, Loss, Algorithm, Parameters, StepSeconds, BucketMib, JobFlags.Get("--straggler"), Plot],
            static parsed => RunAsync(() => ShowTraining(parsed))),
    };

    /// <summary>Simulates on another thread, which an interrupted command does not wait for.</summary>
    private static async Task<int> RunAsync(Func<int> show)
    {
        using var interruption = new Interruption();
        return await Task.Run(() => Usage.Of(show)).WaitAsync(interruption.Token);
    }

    private static int ShowAllReduce(ParseResult parsed)
    {
        SimulatedCluster cluster = Read(parsed, parsed.GetValue(Ranks));
        AllReduceAlgorithm algorithm = OptionNames.ParseAlgorithm(parsed.GetRequiredValue(Algorithm));
        long[] sizes = [.. parsed.GetRequiredValue(Sizes).Split(',').Select(static size => SizeOption.Parse(Sizes.Name, size.Trim()))];
        var results = sizes.Select(bytes => (bytes, run: cluster.AllReduce(bytes, algorithm))).Select(result => new
        {
            Bytes = result.bytes,
            result.run.Seconds,
            // As NCCL's tests define it.
            BusBandwidth = 2.0 * result.bytes * (cluster.Ranks - 1) / cluster.Ranks / result.run.Seconds,
            BytesSentPerRank = result.run.BytesSent,
            result.run.NetworkBytes,
        }).ToArray();
        IEnumerable<string> rows = results.Select(static result =>
            $"{result.Bytes,12}  {result.Seconds * 1e3,9:0.000} ms  {result.BusBandwidth / 1e9,9:0.00}  {result.BytesSentPerRank,14}");
        string header = $"{"bytes",12}  {"time",12}  {"bus GB/s",9}  {"sent by a rank",14}";
        return parsed.Print(new { cluster.Ranks, cluster.Hosts, Results = results }, [header, .. rows]);
    }

    private static int ShowTraining(ParseResult parsed)
    {
        int max = parsed.GetValue(Ranks);
        double step = Usage.Within(StepSeconds.Name, parsed.GetValue(StepSeconds), 0, 1e6);
        long gradients = sizeof(float) * Usage.AtLeast(Parameters.Name, parsed.GetValue(Parameters), 1);
        long bucket = (long)(Usage.Within(BucketMib.Name, parsed.GetValue(BucketMib), 0, 2047) * (1 << 20));
        AllReduceAlgorithm algorithm = OptionNames.ParseAlgorithm(parsed.GetRequiredValue(Algorithm));
        string? picture = parsed.GetValue(Plot) is { } path ? Picture.Checked(Plot.Name, path) : null;
        var results = Growth(max).Select(ranks => Read(parsed, ranks)).Select(cluster =>
        {
            SimulatedRun run = cluster.DataParallelStep(TimeSpan.FromSeconds(step), gradients, bucket, algorithm);
            return new { cluster.Ranks, cluster.Hosts, StepSeconds = run.Seconds, Efficiency = step / run.Seconds, run.NetworkBytes };
        }).ToArray();
        if (picture is not null)
        {
            ScalingPlot.Save(picture, [.. results.Select(static result => (result.Ranks, result.Efficiency))]);
            Console.Error.WriteLine(picture);
        }

        IEnumerable<string> rows = results.Select(static result =>
            $"{result.Ranks,5}  {result.Hosts,5}  {result.StepSeconds * 1e3,7:0.0} ms  {result.Efficiency,10:0.000}");
        string header = $"{"ranks",5}  {"hosts",5}  {"step",10}  efficiency";
        return parsed.Print(new { Results = results }, [header, .. rows]);
    }

    /// <summary>Returns the cluster, or a part of it with as many ranks on each host.</summary>
    private static SimulatedCluster Read(ParseResult parsed, int ranks)
    {
        int all = parsed.GetValue(Ranks), hosts = parsed.GetValue(Hosts) ?? all;
        NetworkEmulation line = NetworkEmulation.Parse(parsed.GetRequiredValue(Bandwidth), parsed.GetRequiredValue(Latency))!;
        return new SimulatedCluster(ranks, ranks == all ? hosts : (int)Math.Max(1, Math.Ceiling((double)ranks * hosts / all)))
        {
            BytesPerSecond = line.BytesPerSecond,
            Latency = line.Latency,
            Loss = parsed.GetValue(Loss),
            Straggler = JobFlags.Read(parsed).Straggler is { } slow ? LaunchSettings.ReadStraggler(slow, all) : null,
        };
    }

    /// <summary>Returns 1, 2, 4 and so on, and at last the number itself.</summary>
    private static IEnumerable<int> Growth(int max)
    {
        for (int ranks = 1; ranks < max; ranks *= 2) yield return ranks;
        yield return max;
    }
}
