using System.Runtime.InteropServices;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Detects a custom loop whose ranks shuffle the same dataset differently before they call <c>Strategy.PartOf</c>, so that their local
/// batches overlap. It compares hashes of each rank's samples with rank 0's. Thread-safe.
/// </summary>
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

    // A broadcast batch starts with its call site's three numbers and its number of samples.
    private const int StepField = 0, CallField = 1, CallsField = 2, LengthField = 3, HeaderLength = 4;

    private readonly Lock gate = new();

    // The sample hashes of the coming step's PartOf calls, and those of completed steps.
    private readonly List<(int Thread, double[] Samples)> pending = [];
    private readonly Dictionary<CallSite, double[]> batches = [];

    // The number of samples recorded so far, for a step's first call, second call, and so on.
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
            .Where(site => site.Step < firstSteps && rank0Batches.GetValueOrDefault(site)?.Length == batches[site].Length);
        foreach (IGrouping<int, CallSite> call in common.GroupBy(static site => site.Call))
        {
            double[] local = [.. call.SelectMany(site => batches[site])];
            double[] ofRank0 = [.. call.SelectMany(site => rank0Batches[site])];
            int repeats = CountRepeats(local) + CountRepeats(ofRank0);
            // The ranks have the same samples in this call, so another call's order means something else, such as the partners of mixup.
            if (repeats < local.Length && local.AsSpan().SequenceEqual(ofRank0)) return false;
            HashSet<double> known = [.. ofRank0];
            int moved = local.Where((sample, index) => sample != ofRank0[index] && known.Contains(sample)).Count();
            differs |= moved >= Math.Max(MinMoved, MovedPerRepeat * repeats);
        }

        return differs;
    }

    /// <summary>Returns rank 0's batches on every rank. Collective.</summary>
    private Dictionary<CallSite, double[]> BroadcastBatches()
    {
        List<double> message = [];
        foreach ((CallSite site, double[] samples) in strategy.Rank == 0 ? batches : [])
        {
            message.AddRange([site.Step, site.Call, site.Calls, samples.Length, .. samples]);
        }

        // A strategy offers only a sum, which is a broadcast if the other ranks contribute zeros.
        Span<double> length = [message.Count];
        strategy.Sum(length);
        if (length[0] == 0) return [];
        Span<double> unread = strategy.Rank == 0 ? CollectionsMarshal.AsSpan(message) : new double[(int)length[0]];
        strategy.Sum(unread);

        Dictionary<CallSite, double[]> received = [];
        while (!unread.IsEmpty)
        {
            var site = new CallSite((int)unread[StepField], (int)unread[CallField], (int)unread[CallsField]);
            double[] samples = unread.Slice(HeaderLength, (int)unread[LengthField]).ToArray();
            received[site] = samples;
            unread = unread[(HeaderLength + samples.Length)..];
        }

        return received;
    }

    /// <summary>
    /// Identifies a <c>PartOf</c> call by its step, its index in that step, and the step's number of calls. Ranks that made different
    /// numbers of calls in a step are therefore not compared in it.
    /// </summary>
    private readonly record struct CallSite(int Step, int Call, int Calls);
}
