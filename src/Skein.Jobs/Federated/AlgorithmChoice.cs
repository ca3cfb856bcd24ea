using Skein.Federated;
using Skein.Federated.Strategies;

namespace Skein.Jobs.Federated;

/// <summary>Makes the algorithms of <c>--strategy</c> in federated commands: a name, for some with a number after a colon.</summary>
internal static class AlgorithmChoice
{
    private const string Hostile = "hostile clients", Layers = "LAYERS";

    private static readonly Algorithm[] All =
    [
        new("fedavg", static (_, _) => new FedAvg()),
        new("fedsgd", static (_, _) => new FedSgd()),
        new("fedprox", static (weight, _) => new FedProx(weight), "MU", 0.01),
        new("scaffold", static (_, clients) => new Scaffold(clients)),
        new("fedavgm", static (momentum, _) => new FedAvgM(momentum), "MOMENTUM", 0.5),
        new("fedadagrad", static (rate, _) => new FedAdagrad(rate), "RATE", 0.1),
        new("fedadam", static (rate, _) => new FedAdam(rate), "RATE", 0.01),
        new("fedyogi", static (rate, _) => new FedYogi(rate), "RATE", 0.01),
        new("fednorm", static (rate, _) => new FedNorm(rate), "RATE", 0.01),
        new("fednova", static (_, _) => new FedNova()),
        new("feddyn", static (weight, clients) => new FedDyn(weight, clients), "ALPHA", 0.1),
        new("fedbuff", static (updates, _) => new FedBuff(Whole(updates, "buffered updates")), "UPDATES", 5),
        new("fedper", static (layers, _) => new FedPer(Whole(layers, "personal layers")), Layers, 1),
        new("ditto", static (weight, _) => new Ditto(weight), "LAMBDA", 0.1),
        new("krum", static (hostile, _) => new Krum(Whole(hostile, Hostile)), "HOSTILE", 1),
        new("multi-krum", static (hostile, _) => new MultiKrum(Whole(hostile, Hostile)), "HOSTILE", 1),
        new("trimmed-mean", static (share, _) => new TrimmedMean(share), "SHARE", 0.2),
        new("median", static (_, _) => new Median()),
    ];

    /// <summary>The algorithms that can be chosen, with the numbers that are meant when none is written.</summary>
    public static string Names { get; } = string.Join(
        ", ", All.Select(static one => one.Number is null ? one.Name : $"{one.Name}[:{one.Number}={one.Usual}]"));

    /// <summary>Resolves the default of an algorithm's number; returns null if it has none, or is unknown.</summary>
    public static double? ChooseParameter(string text, ResolvedGroup resolved, double? ofRecipe, int headLayers)
    {
        Algorithm? chosen = Array.Find(All, one => one.Name == text.Split(':')[0]);
        if (chosen?.Number is null) return null;
        return resolved.Choose(chosen.Name, chosen.Number == Layers ? headLayers : ofRecipe ?? chosen.Usual);
    }

    /// <summary>Makes the algorithm for that many clients, with any result of <see cref="ChooseParameter"/>.</summary>
    /// <exception cref="UsageException">There is none of that name, or its number makes no sense.</exception>
    public static FederatedStrategy Create(string text, int clients, double? parameter)
    {
        string[] parts = text.Split(':', 2);
        string name = Usage.OneOf("federated strategy", parts[0], All.Select(static one => one.Name));
        Algorithm chosen = Array.Find(All, one => one.Name == name)!;
        if (parts.Length == 1) return chosen.Create(parameter ?? chosen.Usual, clients);
        if (chosen.Number is null) throw new UsageException($"the strategy is '{text}', but {name} takes no parameter: use just {name}");
        return Usage.TryParseNumber(parts[1], out double number)
            ? Usage.Of(() => chosen.Create(number, clients))
            : throw new UsageException(
                $"the strategy is '{text}': expected {name}, or {name}:{chosen.Number} with a number, for example {name}:{chosen.Usual}");
    }

    private static int Whole(double number, string what) => number == (int)number
        ? (int)number
        : throw new ArgumentException($"the number of {what} is {number}: expected an integer");

    /// <param name="Name">The name on the command line.</param>
    /// <param name="Create">Makes it of its number and the number of clients.</param>
    /// <param name="Number">What its number is called; null when it has none.</param>
    /// <param name="Usual">The number when none is written.</param>
    private sealed record Algorithm(string Name, Func<double, int, FederatedStrategy> Create, string? Number = null, double Usual = 0);
}
