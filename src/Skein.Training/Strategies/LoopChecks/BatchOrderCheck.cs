using System.Runtime.InteropServices;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>Finds ranks that pass <c>PartOf</c> the same dataset in different orders, so that their parts overlap. Thread-safe.</summary>
/// <remarks>
/// Unequal batches prove nothing: a rank may rightly draw its own noise, augment at random, or sample with replacement. The evidence is
/// that many of a rank's samples are at other places in rank 0's batches, while neither rank repeats its own samples. Noise is never found
/// on another rank, and sampling with replacement repeats about as many samples as it finds. Samples that are augmented at random before
/// <c>PartOf</c> cannot be recognized.
/// </remarks>
internal sealed class BatchOrderCheck(Strategy strategy)
{
    /// <summary>The last step whose batches are recorded.</summary>
    public const int LastStep = 256;

    private const int MaxCallsPerStep = 4;

    // Two orders of a million samples have about 64 of this many in common.
    private const int MaxSamplesPerCall = 8192;

    // Sampling with replacement passes both limits in about one of 100,000 comparisons.
    private const int MinMoved = 24;
    private const int MovedPerRepeat = 8;

    private readonly Lock gate = new();
    private readonly List<(int Thread, double[] Samples)> pending = [];
    private readonly Dictionary<CallSite, double[]> batches = [];
    private readonly int[] recorded = new int[MaxCallsPerStep];
    private int steps;
    private int calls;
    private bool isDone;

    /// <summary>Records a batch of the coming step. It does not communicate, because one rank may call <c>PartOf</c> alone.</summary>
    public void Record(Func<ulong[]> hashSamples)
    {
        lock (gate)
        {
            if (isDone || steps >= LastStep || strategy.WorldSize == 1 || !is_grad_enabled()) return;
            int call = calls++;
            if (call >= MaxCallsPerStep) return;
            ulong[] hashes = recorded[call] < MaxSamplesPerCall ? hashSamples() : [];
            // A double holds 52 bits exactly.
            pending.Add((Environment.CurrentManagedThreadId, Array.ConvertAll(hashes, static hash => (double)(hash >> 12))));
        }
    }

    /// <summary>Assigns the recorded batches to the step that has ended.</summary>
    public void EndStep()
    {
        lock (gate)
        {
            if (steps >= LastStep) return;
            foreach ((int call, (int thread, double[] samples)) in pending.Index())
            {
                // A prefetching thread is ahead by another number of batches on each rank.
                if (thread != Environment.CurrentManagedThreadId || samples.Length == 0) continue;
                batches[new CallSite(steps, call, calls)] = samples;
                recorded[call] += samples.Length;
            }

            pending.Clear();
            calls = 0;
            steps++;
        }
    }

    /// <summary>Returns whether some rank's order differs from rank 0's; true at most once. Collective.</summary>
    public bool FindDifferentOrders()
    {
        if (isDone) return false;
        Dictionary<CallSite, double[]> rank0Batches = BroadcastBatches();
        if (rank0Batches.Count == 0) return false;
        // A later epoch repeats the samples, so the first steps must also be compared on their own.
        bool differs = Enumerable.Range(0, int.Log2(LastStep) + 1).Any(power => DiffersFrom(rank0Batches, firstSteps: 1 << power));
        Span<double> differing = [differs ? 1 : 0];
        strategy.Sum(differing);
        isDone = differing[0] > 0;
        return isDone;
    }

    private static int CountRepeats(double[] samples) => samples.Length - samples.Distinct().Count();

    private bool DiffersFrom(Dictionary<CallSite, double[]> rank0Batches, int firstSteps)
    {
        bool differs = false;
        IEnumerable<CallSite> common = batches.Keys
            .Where(place => place.Step < firstSteps && rank0Batches.GetValueOrDefault(place)?.Length == batches[place].Length);
        foreach (IGrouping<int, CallSite> call in common.GroupBy(static place => place.Call))
        {
            double[] local = [.. call.SelectMany(place => batches[place])];
            double[] first = [.. call.SelectMany(place => rank0Batches[place])];
            int repeats = CountRepeats(local) + CountRepeats(first);
            // The ranks agree on their samples, so another call's order is something else, such as the partners of mixup.
            if (repeats < local.Length && local.AsSpan().SequenceEqual(first)) return false;
            HashSet<double> known = [.. first];
            int moved = local.Where((sample, index) => sample != first[index] && known.Contains(sample)).Count();
            differs |= moved >= Math.Max(MinMoved, MovedPerRepeat * repeats);
        }

        return differs;
    }

    /// <summary>Returns rank 0's batches on every rank. Collective.</summary>
    private Dictionary<CallSite, double[]> BroadcastBatches()
    {
        List<double> message = [];
        foreach ((CallSite place, double[] samples) in strategy.Rank == 0 ? batches : [])
        {
            message.AddRange([place.Step, place.Call, place.Calls, samples.Length, .. samples]);
        }

        Span<double> length = [message.Count];
        strategy.Sum(length);
        if (length[0] == 0) return [];
        Span<double> rest = strategy.Rank == 0 ? CollectionsMarshal.AsSpan(message) : new double[(int)length[0]];
        strategy.Sum(rest);

        Dictionary<CallSite, double[]> received = [];
        while (!rest.IsEmpty)
        {
            var place = new CallSite((int)rest[0], (int)rest[1], (int)rest[2]);
            double[] samples = rest.Slice(4, (int)rest[3]).ToArray();
            received[place] = samples;
            rest = rest[(4 + samples.Length)..];
        }

        return received;
    }

    /// <summary>One of a step's calls. Ranks that made unequally many calls in a step are not compared in it.</summary>
    private readonly record struct CallSite(int Step, int Call, int Calls);
}
