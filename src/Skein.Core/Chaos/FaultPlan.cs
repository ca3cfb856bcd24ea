using System.Text.Json;
using System.Text.Json.Serialization;
using Skein.Core.Files;
using Skein.Core.Runs;

namespace Skein.Core.Chaos;

/// <summary>
/// A fault-injection schedule, determined only by the specification, the seed and the number of ranks. The launcher injects process faults,
/// and each rank injects the others (<see cref="InjectedFaults"/>). Immutable.
/// </summary>
/// <remarks>
/// A specification lists faults of the form <c>NAME:SETTING=VALUE,…</c>, separated by semicolons. <c>every</c> fires once in each interval,
/// at a random time, and the first interval starts after half of its length. <c>at</c> counts from the start of the ranks. <c>step</c>
/// fires once, even after a restart, before that step or the rank's next one; <c>stop</c> does not take it. Without <c>for</c>, <c>slow</c>
/// and <c>disk-full</c> last to the end. <c>rank</c> is the launcher's rank, which is skipped if it is not running. Its default is a random
/// rank each time, or all ranks for <c>disk-full</c>.
/// <c>partition</c> makes the job use TCP even on one host. It cuts the connections of process groups, but not those of parameter servers
/// or push gossip. Network emulation throttles all three, but not the rendezvous store.
/// </remarks>
internal sealed partial class FaultPlan
{
    /// <summary>The name of the file in the run directory that logs each injected fault.</summary>
    public const string LogName = RunFiles.Faults;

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

    /// <summary>The fault specification, such as <c>kill:every=30s; slow:rank=1,factor=3</c>.</summary>
    public string Text { get; }

    /// <summary>The seed for the random times and ranks of faults.</summary>
    public long Seed { get; }

    /// <summary>The number of the job's ranks.</summary>
    public int Ranks { get; }

    /// <summary>The time at which the ranks were started; fault times are relative to it.</summary>
    public DateTimeOffset Begin { get; }

    /// <summary>The time that the job has run.</summary>
    public TimeSpan Elapsed => TimeProvider.System.GetUtcNow() - Begin;

    /// <summary>True if some rank is to be cut off from the others, which only connections can be.</summary>
    internal bool CutsConnections => Array.Exists(rules, static rule => rule.Kind == FaultKind.Partition);

    /// <summary>Parses a fault specification; see docs/operate/failures.md for the grammar.</summary>
    /// <param name="text">Faults with <c>;</c> between them.</param>
    /// <param name="seed">The same seed draws the same faults.</param>
    /// <param name="ranks">The number of the job's ranks, 1 or more.</param>
    /// <exception cref="FormatException">The text is malformed.</exception>
    public static FaultPlan Parse(string text, long seed, int ranks)
    {
        ArgumentOutOfRangeException.ThrowIfLessThan(ranks, 1);
        return new FaultPlan(text, seed, ranks, TimeProvider.System.GetUtcNow());
    }

    /// <summary>Returns the same plan with its start time set to now.</summary>
    public FaultPlan FromNow() => new(Text, Seed, Ranks, TimeProvider.System.GetUtcNow());

    /// <summary>
    /// Generates the faults of each rule in the specification, in time order. The sequence of a repeating rule is infinite.
    /// </summary>
    public IReadOnlyList<IEnumerable<Fault>> Draw() =>
        [.. rules.Select((rule, i) => rule.Draw(new Random(SeedOf(i)), Ranks))];

    /// <summary>Injects the time-triggered faults, each at its scheduled time.</summary>
    /// <param name="which">Selects the faults that the caller handles. Faults that are already over are skipped.</param>
    /// <param name="befall">Injects one fault; must not block.</param>
    /// <param name="cancellationToken">Cancels the operation.</param>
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

    /// <summary>Appends the time, the fault and the affected rank to the run directory's <see cref="LogName"/>.</summary>
    /// <param name="directory">The run directory, which all ranks and launchers may write to at the same time.</param>
    /// <param name="fault">The fault being injected.</param>
    /// <param name="rank">The affected rank.</param>
    /// <param name="what">Optional details.</param>
    public void Log(string directory, Fault fault, int rank, string? what = null)
    {
        var line = new FaultLine(
            TimeProvider.System.GetUtcNow().UtcDateTime, Math.Round(Elapsed.TotalSeconds, 3), FaultRule.NameOf(fault.Kind), rank,
            fault.Step, fault.Length?.TotalSeconds, fault.Kind == FaultKind.Slow ? fault.Factor : null, what);
        DurableFile.AppendLine(Path.Combine(directory, LogName), JsonSerializer.Serialize(line, FaultJson.Default.FaultLine));
    }

    /// <summary>Tells whether that rank has met the fault, in a life before this one perhaps.</summary>
    internal static bool IsLogged(string directory, Fault fault, int rank)
    {
        string path = Path.Combine(directory, LogName);
        return File.Exists(path) && BoundedFile.ReadLines(path)
            .Select(static line => JsonSerializer.Deserialize(line, FaultJson.Default.FaultLine)!)
            .Any(line => line.Fault == FaultRule.NameOf(fault.Kind) && line.Rank == rank && line.Step == fault.Step);
    }

    // The same in every process, unlike the runtime's own.
    private int SeedOf(int rule) => unchecked((int)(Seed ^ (Seed >> 32)) * 397) ^ rule;

    /// <summary>Serializes the plan for passing to the ranks, in the format of <see cref="Read"/>.</summary>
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
        DateTime Time, double Seconds, string Fault, int Rank, long? Step, double? ForSeconds, double? Factor, string? What);

    [JsonSourceGenerationOptions(
        PropertyNamingPolicy = JsonKnownNamingPolicy.SnakeCaseLower, DefaultIgnoreCondition = JsonIgnoreCondition.WhenWritingNull)]
    [JsonSerializable(typeof(FaultLine))]
    private sealed partial class FaultJson : JsonSerializerContext;
}
