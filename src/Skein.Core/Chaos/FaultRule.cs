using Skein.Core.Units;

namespace Skein.Core.Chaos;

/// <summary>One fault as it is written, as in <c>stop:every=60s,for=10s</c>. Immutable.</summary>
internal sealed class FaultRule
{
    private const double MaxSlowdown = 1000;

    // Eleven days: what timers can wait for.
    private const double LongestSeconds = 1e6;

    private static readonly string[] Whens = ["every", "at", "step"];

    private static readonly Form[] Forms =
    [
        new("kill", FaultKind.Kill, null, ["every", "at", "step", "rank"]),
        new("stop", FaultKind.Stop, "for", ["every", "at", "for", "rank"]),
        new("slow", FaultKind.Slow, "factor", ["every", "at", "step", "for", "rank", "factor"]),
        new("partition", FaultKind.Partition, "for", ["every", "at", "step", "for", "rank"]),
        new("corrupt", FaultKind.Corrupt, null, ["every", "at", "step", "rank"]),
        new("disk-full", FaultKind.DiskFull, null, ["every", "at", "step", "for", "rank"]),
    ];

    private static readonly Dictionary<string, string> Examples = new()
    {
        ["every"] = "30s",
        ["at"] = "10s",
        ["step"] = "40",
        ["for"] = "10s",
        ["rank"] = "0",
        ["factor"] = "3",
    };

    private readonly string text;
    private readonly Form form;
    private readonly Dictionary<string, string> values = [];
    private readonly TimeSpan? every;
    private readonly Fault fault;

    /// <exception cref="FormatException">It is none; says what is wrong with it, and what to write.</exception>
    public FaultRule(string text, int ranks)
    {
        this.text = text;
        string[] parts = text.Split(':', 2, StringSplitOptions.TrimEntries);
        form = Array.Find(Forms, form => form.Name == parts[0])
            ?? throw new FormatException(
                $"unknown fault '{parts[0]}'; choose one of: {string.Join(", ", Forms.Select(static form => form.Name))}");
        foreach (string setting in parts.Length == 1 ? [] : parts[1].Split(',', StringSplitOptions.TrimEntries)) Add(setting);
        CheckWhen();
        if (form.Needed is { } needed && !values.ContainsKey(needed)) throw Lacks(needed);

        every = Time("every");
        TimeSpan? length = Time("for");
        fault = new Fault(form.Kind)
        {
            Rank = Number("rank", 0, ranks - 1) is { } rank ? (int)rank : null,
            At = Time("at") ?? TimeSpan.Zero,
            Step = Number("step", 1, long.MaxValue),
            Length = length,
            Factor = Factor() ?? 1,
        };
        if (every is null) return;
        if (fault.Stays) throw Lacks("for");
        if (length >= every) throw Wrong("for", $"a duration shorter than every={values["every"]}");
    }

    public FaultKind Kind => fault.Kind;

    /// <summary>Returns the word for a kind of fault.</summary>
    public static string NameOf(FaultKind kind) => Array.Find(Forms, form => form.Kind == kind)!.Name;

    /// <summary>The faults that it stands for, in order of time; endless where they repeat.</summary>
    /// <param name="random">Decides what it leaves open.</param>
    /// <param name="ranks">The number of ranks, one of which is drawn each time where none is named.</param>
    public IEnumerable<Fault> Draw(Random random, int ranks)
    {
        for (int i = 0; ; i++)
        {
            // All of them each time, so that to name a rank does not move a fault in time.
            (double moment, int rank, long draw) = (random.NextDouble(), random.Next(ranks), random.NextInt64());
            yield return fault with
            {
                Rank = fault.Rank ?? (fault.Kind == FaultKind.DiskFull ? null : rank),
                At = every is { } period ? (period * (i + 0.5)) + (moment * (period - (fault.Length ?? TimeSpan.Zero))) : fault.At,
                Draw = draw,
            };
            if (every is null) yield break;
        }
    }

    private void Add(string setting)
    {
        string[] parts = setting.Split('=', 2, StringSplitOptions.TrimEntries);
        string name = parts[0];
        if (parts.Length == 1)
        {
            throw new FormatException(
                $"the fault '{text}' has the invalid setting '{setting}': expected NAME=VALUE, for example every=30s");
        }

        if (!form.Settings.Contains(name))
        {
            throw new FormatException(
                $"the fault '{text}' has {name}=, which {form.Name} does not accept; choose from: "
                + $"{string.Join(", ", form.Settings.Select(static known => $"{known}="))}");
        }

        if (!values.TryAdd(name, parts[1])) throw new FormatException($"the fault '{text}' sets {name}= more than once");
    }

    private void CheckWhen()
    {
        string[] given = [.. Whens.Where(values.ContainsKey)];
        if (given.Length == 1 || (given.Length == 0 && form.Kind == FaultKind.Slow)) return;
        string[] possible = [.. Whens.Where(form.Settings.Contains).Select(static when => $"{when}={Examples[when]}")];
        throw new FormatException(
            $"the fault '{text}' {(given.Length == 0 ? "has no trigger" : "has more than one trigger")}: specify exactly one of "
            + $"{string.Join(", ", possible)}");
    }

    private TimeSpan? Time(string name)
    {
        if (!values.TryGetValue(name, out string? value)) return null;
        double? seconds = Quantity.ParseSeconds(value);
        return seconds is > 0 and <= LongestSeconds
            ? TimeSpan.FromSeconds(seconds.Value)
            : throw Wrong(name, "a positive duration with a unit (us, ms, s or min)");
    }

    private long? Number(string name, long min, long max)
    {
        if (!values.TryGetValue(name, out string? value)) return null;
        return long.TryParse(value, NumberStyles.None, CultureInfo.InvariantCulture, out long number) && number >= min && number <= max
            ? number
            : throw Wrong(name, max == long.MaxValue ? $"an integer of at least {min}" : $"an integer from {min} to {max}");
    }

    private double? Factor()
    {
        if (!values.TryGetValue("factor", out string? value)) return null;
        return double.TryParse(value, NumberStyles.AllowDecimalPoint, CultureInfo.InvariantCulture, out double factor)
            && factor is >= 1 and <= MaxSlowdown
            ? factor
            : throw Wrong("factor", $"a number from 1 to {MaxSlowdown}");
    }

    private FormatException Lacks(string name) => new($"the fault '{text}' is missing {name}=, for example {name}={Examples[name]}");

    private FormatException Wrong(string name, string right) =>
        new($"the fault '{text}' has {name}={values[name]}: expected {right}, for example {name}={Examples[name]}");

    /// <param name="Name">As it is written.</param>
    /// <param name="Kind">What it is.</param>
    /// <param name="Needed">The setting that it cannot do without, besides when it happens.</param>
    /// <param name="Settings">All that it takes.</param>
    private sealed record Form(string Name, FaultKind Kind, string? Needed, string[] Settings);
}
