using System.Runtime.InteropServices;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.LoopChecks;

/// <summary>How sure a check is that a loop is wrong. Only a certain mistake ends the job.</summary>
internal enum Evidence { None, Likely, Certain }

/// <summary>
/// Detects a custom loop whose ranks shuffle the same dataset differently. <c>Strategy.PartOf</c> returns a rank's slice of a global batch,
/// so all ranks must pass it the same batch; otherwise their slices overlap. Thread-safe.
/// </summary>
/// <remarks>
/// <see cref="Record"/> hashes each sample that is passed to <c>PartOf</c> in the first steps, and <see cref="Compare"/>
/// compares this rank's sequence of hashes with rank 0's. Unequal sequences prove nothing, so it counts two things:
/// <list type="bullet">
/// <item>A sample has <em>moved</em> if rank 0 has it at another place. If rank 0 has a, b, c, then c, b, a has two moved samples.</item>
/// <item>A <em>repeat</em> is a sample that occurs again in the same rank's sequence.</item>
/// </list>
/// Different shuffles give many moved samples and no repeats. Legitimate differences do not: a rank's own noise is never found on rank 0,
/// and sampling with replacement gives about as many repeats as moved samples. Samples that are augmented at random before <c>PartOf</c>
/// cannot be recognized.
/// </remarks>
internal sealed class BatchOrderCheck(Strategy strategy)
{
    /// <summary>The last step whose batches are recorded.</summary>
    public const int LastStep = 256;

    private const int MaxCallsPerStep = 4;

    // Enough for large datasets: two shuffles of a million samples have about 64 of their first 8192 in common.
    private const int MaxSamplesPerCall = 8192;

    // The orders differ if at least MinMoved samples have moved, and MovedPerRepeat for each repeat. Sampling with replacement passes both
    // limits in about one of 100,000 comparisons, and with CertainMoved in fewer than one of a billion.
    private const int MinMoved = 24;
    private const int CertainMoved = 48;
    private const int MovedPerRepeat = 8;

    // In the broadcast, each batch has a header: the three fields of its CallSite, and its number of samples.
    private const int StepField = 0, CallField = 1, CallsField = 2, LengthField = 3, HeaderLength = 4;

    private readonly Lock gate = new();

    // The sample hashes of the coming step's PartOf calls, and those of completed steps.
    private readonly List<(int Thread, double[] Samples)> pending = [];
    private readonly Dictionary<CallSite, double[]> batches = [];

    // The number of samples recorded so far, for a step's first call, second call, and so on.
    private readonly int[] recorded = new int[MaxCallsPerStep];
    private int steps;
    private int calls;

    /// <summary>Records a batch of the coming step. It does not communicate, because one rank may call <c>PartOf</c> alone.</summary>
    public void Record(Func<ulong[]> hashSamples)
    {
        lock (gate)
        {
            if (steps >= LastStep || strategy.WorldSize == 1 || !is_grad_enabled()) return;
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

    /// <summary>Returns the evidence that some rank's order differs from rank 0's. Collective.</summary>
    public Evidence Compare()
    {
        Dictionary<CallSite, double[]> rank0Batches = BroadcastBatches();
        if (rank0Batches.Count == 0) return Evidence.None;
        // A second epoch repeats the samples, which would hide the evidence. So the first 1, 2, 4, … steps are each compared.
        int moved = Enumerable.Range(0, int.Log2(LastStep) + 1).Max(power => CountMoved(rank0Batches, firstSteps: 1 << power));
        Span<double> ranks = [moved >= CertainMoved ? 1 : 0, moved >= MinMoved ? 1 : 0];
        strategy.Sum(ranks);
        if (ranks[0] > 0) return Evidence.Certain;
        return ranks[1] > 0 ? Evidence.Likely : Evidence.None;
    }

    private static int CountRepeats(double[] samples) => samples.Length - samples.Distinct().Count();

    /// <summary>
    /// Counts the moved samples of the first steps, unless repeats explain them. A step may call <c>PartOf</c> several times, as for
    /// features and labels, so the steps' first calls form one sequence, their second calls another, and so on.
    /// </summary>
    private int CountMoved(Dictionary<CallSite, double[]> rank0Batches, int firstSteps)
    {
        int mostMoved = 0;
        IEnumerable<CallSite> common = batches.Keys
            .Where(site => site.Step < firstSteps && rank0Batches.GetValueOrDefault(site)?.Length == batches[site].Length);
        foreach (IGrouping<int, CallSite> call in common.GroupBy(static site => site.Call))
        {
            double[] local = [.. call.SelectMany(site => batches[site])];
            double[] ofRank0 = [.. call.SelectMany(site => rank0Batches[site])];
            int repeats = CountRepeats(local) + CountRepeats(ofRank0);
            // The ranks have the same samples in this call, so another call's order means something else, such as the partners of mixup.
            if (repeats < local.Length && local.AsSpan().SequenceEqual(ofRank0)) return 0;
            HashSet<double> known = [.. ofRank0];
            int moved = local.Where((sample, index) => sample != ofRank0[index] && known.Contains(sample)).Count();
            if (moved >= MovedPerRepeat * repeats) mostMoved = Math.Max(mostMoved, moved);
        }

        return mostMoved;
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
