using System.CommandLine;
using System.Net;
using Skein.Cli.Train;
using Skein.Collectives;
using Skein.Collectives.Rendezvous;
using Skein.Hosting.ParameterServers;
using Skein.ParameterServer;
using Skein.Training;

namespace Skein.Cli.Servers;

/// <summary>The options of a job with parameter servers: of <c>train</c>, <c>launch</c> and <c>parameter-server coordinate</c>.</summary>
internal static class ServerSyntax
{
    /// <summary>The name of the option for the number of servers.</summary>
    public const string ServersName = "--servers";

    /// <summary>The option that lets any run go on when its loss is no number.</summary>
    public static readonly Option<bool> AllowNonFinite = NewOption.Flag(
        "--allow-non-finite", "Keep training when the loss is NaN or infinite, and let parameter servers apply such gradients");

    private static readonly Option<int> Servers = NewOption.Count(ServersName, "S", "Number of parameter-server shards");
    private static readonly Option<int> Replicas = NewOption.Count(
        "--replicas", "R", "Number of servers per shard: 1, or 2 for a backup that takes over on failure");
    private static readonly Option<string?> Consistency = NewOption.Text(
        "--consistency", "C", "Consistency model: bsp (synchronous), ssp:BOUND (bounded staleness) or async [default: bsp]");
    private static readonly Option<string?> Weighting = NewOption.Text(
        "--staleness-weighting", "W",
        "How stale gradients are down-weighted: none, inverse, exponential:RATE or polynomial:ALPHA [default: none]");
    private static readonly Option<string?> Optimizer = NewOption.Text(
        "--server-optimizer", "O",
        "Optimizer on the servers: sgd, momentum, adam, amsgrad or adagrad, with optional settings as in adam,weight-decay=0.01 [default: "
        + "the --optimizer of skein train, otherwise sgd]");
    private static readonly Option<float> Compensation = NewOption.Number<float>(
        "--delay-compensation", "LAMBDA", "Strength of delay compensation for stale gradients (DC-ASGD); 0 disables it [default: 0]");
    private static readonly Option<bool> Balance = NewOption.Flag(
        "--balance",
            "Assign data to workers on demand, so that slow workers get less and workers can join or leave; requires --consistency async");
    private static readonly Option<int> Aggregate = NewOption.Count(
        "--aggregate", "K", "Sum the gradients of K workers on the same host before pushing them");

    /// <summary>The options that say how a job with servers works.</summary>
    public static IReadOnlyList<Option> Own { get; } =
    [
        Servers, Replicas, Consistency, Weighting, Optimizer, Compensation, Balance, Aggregate, CompressionSyntax.Compression,
    ];

    /// <summary>All options that <see cref="Read"/> reads.</summary>
    public static IEnumerable<Option> All => [.. Own, AllowNonFinite];

    /// <summary>Returns the options as they were written, unchecked.</summary>
    public static ShardServerOptions Read(ParseResult parsed) => new()
    {
        Servers = parsed.GetValue(Servers),
        Replicas = parsed.GetValue(Replicas),
        Consistency = parsed.GetValue(Consistency) ?? "bsp",
        StalenessWeighting = parsed.GetValue(Weighting) ?? "none",
        Optimizer = parsed.GetValue(Optimizer),
        DelayCompensation = parsed.GetValue(Compensation),
        Balance = parsed.GetValue(Balance),
        Aggregate = parsed.GetValue(Aggregate),
        AllowNonFinite = parsed.GetValue(AllowNonFinite),
        Compression = parsed.GetValue(CompressionSyntax.Compression) ?? "none",
    };

    /// <summary>Returns the longest wait of a job's members.</summary>
    public static TimeSpan ReadTimeout() => LauncherEnvironment.ReadTimeout() ?? TimeSpan.FromSeconds(300);

    /// <summary>Returns the parameter servers of a job that this command launches, as processes of itself.</summary>
    /// <param name="server">What was asked for.</param>
    /// <param name="settings">What the members agree on.</param>
    /// <param name="started">Told where the members register.</param>
    /// <param name="more">Returns further arguments of a server, by its number from 0; null for none.</param>
    public static ServerLaunch ToLaunch(
        ShardServerOptions server, JobSettings settings, Action<IPEndPoint> started, Func<int, IEnumerable<string>>? more = null)
    {
        (string program, string[] arguments) = ThisCommand.Read();
        return new ServerLaunch
        {
            Settings = settings,
            Replicas = server.Replicas,
            RanksPerWorker = server.Aggregate,
            Program = program,
            Arguments = number =>
                [.. arguments[..ThisCommand.HostArguments], "parameter-server", "serve", .. more?.Invoke(number) ?? []],
            Started = started,
        };
    }

    /// <exception cref="UsageException">It is not HOST:PORT.</exception>
    public static (string Host, int Port) ParseCoordinator(string address)
    {
        try
        {
            return ParameterServerOptions.ParseAddress(address);
        }
        catch (RendezvousException error)
        {
            throw new UsageException(error.Message);
        }
    }
}
