using System.CommandLine;
using Skein.Federated;
using Skein.Training;
using Skein.Training.Compression;

namespace Skein.Cli.Federated;

/// <summary>The options about what simulated clients are like, which of them are drawn, and how much they send.</summary>
internal sealed record ClientConduct
{
    private const double MostTimes = 1e6;

    private static readonly string[] Rules = ["uniform", "capability", "importance"];

    private static readonly Option<string> Rule = NewOption.WithDefault(
        "--selection", "RULE",
        "Client sampling: uniform, capability (favours faster clients) or importance (favours clients with more samples)",
        Rules[0]);
    private static readonly Option<double> Times = NewOption.WithDefault(
        "--speeds", "TIMES", "Ratio of the slowest client's simulated training time to the fastest client's", 1.0);
    private static readonly Option<double> Reached = NewOption.WithDefault(
        "--availability", "P", "Probability that the least available client is reachable in a round; other clients range from P to 1", 1.0);
    private static readonly Option<double> Work = NewOption.WithDefault(
        "--local-work", "SHARE",
        "Fraction of its local steps that the least active client completes; other clients range from SHARE to 1", 1.0);
    public static readonly Option<double> Asked = NewOption.WithDefault(
        "--over-selection", "TIMES", "Invite this many times more clients than a round needs, and use those that finish first", 1.0);
    public static readonly Option<string?> Up = NewOption.Text(
        "--compression", "C",
        "Compression of client updates: fp16, bf16, int8, qsgd:BITS, topk:RATIO, randomk:RATIO or signsgd [default: none]");
    public static readonly Option<string?> Down = NewOption.Text(
        "--model-compression", "C", "Compression of the model sent to clients: fp16, bf16, int8 or qsgd:BITS [default: none]");

    public static IReadOnlyList<Option> Options { get; } = [Rule, Times, Reached, Work, Asked, Down];

    public required string Selection { get; init; }
    public required double Speeds { get; init; }
    public required double Availability { get; init; }
    public required double LocalWork { get; init; }
    public required double OverSelection { get; init; }
    public required CompressionSpec? Compression { get; init; }
    public required CompressionSpec? ModelCompression { get; init; }

    /// <exception cref="UsageException">Something is unknown or out of range.</exception>
    public static ClientConduct Read(ParseResult parsed)
    {
        string selection = Usage.OneOf("selection", parsed.GetRequiredValue(Rule), Rules);
        double speeds = Usage.Within(Times.Name, parsed.GetValue(Times), 1, MostTimes);
        if (selection == "capability" && speeds == 1)
        {
            throw new UsageException($"{Rule.Name} capability needs {Times.Name}: by default all clients have the same speed");
        }

        return new ClientConduct
        {
            Selection = selection,
            Speeds = speeds,
            Availability = Usage.Within(Reached.Name, parsed.GetValue(Reached), 0, 1),
            LocalWork = Usage.Within(Work.Name, parsed.GetValue(Work), 0, 1),
            OverSelection = ReadOverSelection(parsed),
            Compression = ReadCompression(parsed, Up),
            ModelCompression = ReadModelCompression(parsed),
        };
    }

    /// <summary>Returns how the model is compressed on its way to the clients; null for not at all.</summary>
    public static CompressionSpec? ReadModelCompression(ParseResult parsed) =>
        ReadCompression(parsed, Down, "fp16", "bf16", "int8", "qsgd");

    /// <summary>Returns what each client is like; null where all are alike.</summary>
    public Func<int, ClientProfile>? ProfilesOf(IReadOnlyList<IReadOnlyList<int>> clients, long seed)
    {
        if (Selection == Rules[0] && Speeds == 1 && Availability == 1 && LocalWork == 1) return null;
        double most = Selection == "importance" ? clients.Max(static samples => samples.Count) : 1;
        return client =>
        {
            var random = new SplitMix64(seed, long.MaxValue - client);
            double slowness = Math.Pow(Speeds, random.NextDouble());
            return new ClientProfile
            {
                Speed = new ClientProfile().Speed / slowness,
                Availability = Availability + ((1 - Availability) * random.NextDouble()),
                Work = LocalWork + ((1 - LocalWork) * random.NextDouble()),
                Weight = Selection switch { "capability" => 1 / slowness, "importance" => clients[client].Count / most, _ => 1 },
            };
        };
    }

    /// <summary>Returns how many times as many clients are asked as a round has.</summary>
    public static double ReadOverSelection(ParseResult parsed) => Usage.Within(Asked.Name, parsed.GetValue(Asked), 1, MostTimes);

    /// <summary>Returns the method that an option names; null for none.</summary>
    /// <exception cref="UsageException">It is none of those that are known, or has no codec.</exception>
    public static CompressionSpec? ReadCompression(ParseResult parsed, Option<string?> option, params string[] known)
    {
        if (parsed.GetValue(option) is not { } text || text == "none") return null;
        CompressionSpec method = CompressionSpec.Parse(text);
        if (known.Length > 0) Usage.OneOf($"method of {option.Name}", method.Name, known);
        try
        {
            method.CreateCodec(seed: 0);
            return method;
        }
        catch (NotSupportedException error)
        {
            throw new UsageException(error.Message);
        }
    }
}
