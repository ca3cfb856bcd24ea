using System.Globalization;
using System.Text.Json;
using Skein.Collectives.Files;

namespace Skein.Collectives.Chaos;

/// <summary>
/// The faults of a job, and their times: a function of what was asked for, the seed and the number of ranks alone. The launcher carries out
/// what befalls processes, and each rank the rest (<see cref="InjectedFaults"/>). Immutable.
/// </summary>
public sealed class FaultPlan
{
    /// <summary>The file in the run directory that has a line for each fault, written when it happens.</summary>
    public const string LogName = "faults.jsonl";

    private readonly FaultRule[] rules;

    private FaultPlan(string text, long seed, int ranks, DateTimeOffset begin)
    {
        (Text, Seed, Ranks, Begin) = (text, seed, ranks, begin);
        string[] written = text.Split(';', StringSplitOptions.TrimEntries | StringSplitOptions.RemoveEmptyEntries);
        rules = [.. written.Select(rule => new FaultRule(rule, ranks))];
        if (rules.Length > 0) return;
        throw new FormatException(
            "the fault specification is empty: list at least one fault, for example kill:every=30s (separate several with ;)");
    }

    /// <summary>The text that was asked for, as in <c>kill:every=30s; slow:rank=1,factor=3</c>.</summary>
    public string Text { get; }

    /// <summary>The seed of all draws.</summary>
    public long Seed { get; }

    /// <summary>The number of the job's ranks.</summary>
    public int Ranks { get; }

    /// <summary>The moment at which the ranks were started, from which times count.</summary>
    public DateTimeOffset Begin { get; }

    /// <summary>The time that the job has run.</summary>
    public TimeSpan Elapsed => TimeProvider.System.GetUtcNow() - Begin;

    /// <summary>True if some rank is to be cut off from the others, which only connections can be.</summary>
    internal bool CutsConnections => Array.Exists(rules, static rule => rule.Kind == FaultKind.Partition);

    /// <summary>Reads what is asked for in docs/how-to/inject-faults.md's grammar.</summary>
    /// <param name="text">Faults with <c>;</c> between them.</param>
    /// <param name="seed">The same seed draws the same faults.</param>
    /// <param name="ranks">The number of the job's ranks, 1 or more.</param>
    /// <exception cref="FormatException">Something in it is none; shows it, and says what to write.</exception>
    public static FaultPlan Parse(string text, long seed, int ranks)
    {
        ArgumentNullException.ThrowIfNull(text);
        ArgumentOutOfRangeException.ThrowIfLessThan(ranks, 1);
        return new FaultPlan(text, seed, ranks, TimeProvider.System.GetUtcNow());
    }

    /// <summary>The same plan for ranks that are started now.</summary>
    public FaultPlan FromNow() => new(Text, Seed, Ranks, TimeProvider.System.GetUtcNow());

    /// <summary>The faults of each that was asked for, in order of time. Those that repeat have no end.</summary>
    public IReadOnlyList<IEnumerable<Fault>> Draw() =>
        [.. rules.Select((rule, i) => rule.Draw(new Random(SeedOf(i)), Ranks))];

    /// <summary>Waits for the faults that come at a time, one after the other, and lets them happen.</summary>
    /// <param name="which">Whether one is the caller's business. Those that are over are left out.</param>
    /// <param name="befall">Lets it happen; returns at once.</param>
    /// <param name="cancellationToken">Ends it.</param>
    public Task PlayAsync(Func<Fault, bool> which, Action<Fault> befall, CancellationToken cancellationToken = default)
    {
        return Task.WhenAll(Draw().Select(PlayAsync));

        async Task PlayAsync(IEnumerable<Fault> faults)
        {
            foreach (Fault fault in faults)
            {
                if (fault.Step is not null) continue;
                if (!fault.Stays && fault.At + (fault.Length ?? TimeSpan.Zero) < Elapsed) continue;
                TimeSpan wait = fault.At - Elapsed;
                if (wait > TimeSpan.Zero) await Task.Delay(wait, cancellationToken).ConfigureAwait(false);
                // Not before: of faults that repeat there is no end, though all may be others' business.
                if (which(fault)) befall(fault);
            }
        }
    }

    /// <summary>Adds a line to the run directory's <see cref="LogName"/>: the time, the fault, and whom it befalls.</summary>
    /// <param name="directory">The run directory, which all ranks and launchers may write to at the same time.</param>
    /// <param name="fault">What happens now.</param>
    /// <param name="rank">To whom.</param>
    /// <param name="what">More about it; null for nothing.</param>
    public void Log(string directory, Fault fault, int rank, string? what = null)
    {
        ArgumentNullException.ThrowIfNull(fault);
        var line = new FaultLine(
            TimeProvider.System.GetUtcNow().UtcDateTime, Math.Round(Elapsed.TotalSeconds, 3), FaultRule.NameOf(fault.Kind), rank,
            fault.Step, fault.Length?.TotalSeconds, fault.Kind == FaultKind.Slow ? fault.Factor : null, what);
        DurableFile.AppendLine(Path.Combine(directory, LogName), JsonSerializer.Serialize(line, FaultLine.Json));
    }

    /// <summary>Tells whether that rank has met the fault, in a life before this one perhaps.</summary>
    internal static bool IsLogged(string directory, Fault fault, int rank)
    {
        string path = Path.Combine(directory, LogName);
        return File.Exists(path) && File.ReadLines(path).Select(static line => JsonSerializer.Deserialize<FaultLine>(line, FaultLine.Json)!)
            .Any(line => line.Fault == FaultRule.NameOf(fault.Kind) && line.Rank == rank && line.Step == fault.Step);
    }

    // The same in every process, unlike the runtime's own.
    private int SeedOf(int rule) => unchecked((int)(Seed ^ (Seed >> 32)) * 397) ^ rule;

    /// <summary>The text that the ranks read: <see cref="Read"/> makes the plan of it again.</summary>
    public override string ToString() =>
        string.Create(CultureInfo.InvariantCulture, $"{Seed} {Begin.ToUnixTimeMilliseconds()} {Ranks} {Text}");

    /// <summary>Reads what <see cref="ToString"/> has written.</summary>
    internal static FaultPlan Read(string text)
    {
        string[] parts = text.Split(' ', 4);
        long[] numbers = [.. parts.Take(3).Select(static part => long.Parse(part, CultureInfo.InvariantCulture))];
        return new FaultPlan(parts[3], numbers[0], (int)numbers[2], DateTimeOffset.FromUnixTimeMilliseconds(numbers[1]));
    }

    private sealed record FaultLine(
        DateTime Time, double Seconds, string Fault, int Rank, long? Step, double? ForSeconds, double? Factor, string? What)
    {
        public static readonly JsonSerializerOptions Json = new()
        {
            PropertyNamingPolicy = JsonNamingPolicy.SnakeCaseLower,
            DefaultIgnoreCondition = System.Text.Json.Serialization.JsonIgnoreCondition.WhenWritingNull,
        };
    }
}
