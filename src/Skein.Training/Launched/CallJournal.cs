using System.Text.Json;
using System.Text.Json.Serialization;
using Skein.Training.Loop;

namespace Skein.Training.Launched;

/// <summary>
/// The results of the calls that the trainers of an elastic job have ended. A restarted process runs the program from its top, while the
/// other ranks wait in a later call. It gets their journal and <em>replays</em> it: the calls before return at once with the results that
/// the other ranks had, so the program takes the same path as on those ranks.
/// </summary>
internal sealed class CallJournal
{
    private static readonly JsonSerializerOptions Json = new() { NumberHandling = JsonNumberHandling.AllowNamedFloatingPointLiterals };

    private readonly List<Entry> entries = [];

    /// <summary>The number of calls that this process has ended or replayed.</summary>
    public int Position { get; private set; }

    /// <summary>Whether the other ranks have already ended this process's current call.</summary>
    public bool IsBehind => Position < entries.Count;

    /// <summary>Records the end of a call.</summary>
    /// <param name="trainer">The trainer's number.</param>
    /// <param name="name">The kind of call.</param>
    /// <param name="result">Its result; null if it has failed. Predictions are too large to keep.</param>
    public void Add(int trainer, string name, object? result)
    {
        bool isReplayable = result is TrainingReport or EvaluationReport or bool;
        entries.Add(new Entry(trainer, name, isReplayable ? JsonSerializer.Serialize(result, Json) : null));
        Position++;
    }

    /// <summary>Returns the other ranks' result of the current call.</summary>
    /// <exception cref="NotSupportedException">They have made another call.</exception>
    public T Replay<T>(int trainer, string name)
    {
        Entry entry = entries[Position++];
        if (entry.Trainer == trainer && entry.Name == name) return JsonSerializer.Deserialize<T>(entry.Result!, Json)!;
        throw Refuse($"its call {Position} is to {name}, but theirs was to {entry.Name}");
    }

    /// <summary>Copies the calls that some ranks have missed from a rank that has ended them. Collective.</summary>
    /// <param name="group">The ranks of a new generation.</param>
    /// <param name="positions">Each rank's <see cref="Position"/>.</param>
    /// <param name="leader">A rank with the highest position.</param>
    /// <param name="trainer">The number of this rank's current trainer, the only one whose state it receives.</param>
    /// <param name="leadersTrainer">The number of the leader's current trainer.</param>
    /// <exception cref="NotSupportedException">This rank cannot catch up.</exception>
    public void Synchronize(ProcessGroup group, int[] positions, int leader, int trainer, int leadersTrainer)
    {
        int first = positions.Min();
        List<Entry> sent = group.Rank == leader ? entries[first..positions[leader]] : [];
        List<Entry> missed = group.GatherObjects(sent)[leader][(Position - first)..];
        if (missed.Count == 0) return;
        if (leadersTrainer != trainer || missed.Exists(entry => entry.Trainer != trainer))
        {
            throw Refuse("they have used a further Trainer, and it would lack the earlier model");
        }

        if (missed.Find(static entry => entry.Result is null) is { } lost) throw Refuse($"it has missed their call to {lost.Name}");
        entries.RemoveRange(Position, entries.Count - Position);
        entries.AddRange(missed);
    }

    // A launcher lets the job continue without a replacement that exits as a refusal.
    private static NotSupportedException Refuse(string reason) =>
        StopExit.Refuse($"this process cannot catch up with the running ranks: {reason}. To use it, stop the job and resume it");

    private sealed record Entry(int Trainer, string Name, string? Result);
}
