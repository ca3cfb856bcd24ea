using System.Globalization;
using Skein.Training.Strategies.Pipeline;

namespace Skein.Training;

/// <summary>
/// The order in which each pipeline stage runs the forward and backward passes of its micro-batches. Deterministic and immutable.
/// </summary>
/// <remarks>
/// The model is split into stages · <see cref="Chunks"/> consecutive chunks; stage s holds chunks s, s + stages, s + 2 · stages, and so on.
/// Every operation is scheduled after its dependencies, so the stages cannot deadlock.
/// <para>Two schedules for 4 stages and 6 micro-batches follow. Each row is a stage, and time runs to the right. Digits are forward passes,
/// letters backward passes, and dots idle time.</para>
/// <code>
/// gpipe   0 1 2 3 4 5 . . . . . . a b c d e f
///         . 0 1 2 3 4 5 . . . . a b c d e f .
///         . . 0 1 2 3 4 5 . . a b c d e f . .
///         . . . 0 1 2 3 4 5 a b c d e f . . .
///
/// 1f1b    0 1 2 3 . . . a 4 b 5 c . d . e . f
///         . 0 1 2 . . a 3 b 4 c 5 d . e . f .
///         . . 0 1 . a 2 b 3 c 4 d 5 e . f . .
///         . . . 0 a 1 b 2 c 3 d 4 e 5 f . . .
/// </code>
/// <para>
/// For P stages and M micro-batches, <c>gpipe</c> and <c>1f1b</c> are idle for (P−1)/(M+P−1) of the time. Stage s holds M micro-batches
/// under <c>gpipe</c>, and P−s under <c>1f1b</c>. <c>interleaved:V</c> is idle for (P−1)/(VM+P−1) if P divides M, holds
/// (2(P−s−1)+(V−1)P+1)/V micro-batches, and sends V times as many messages. <c>zero-bubble</c> is idle for (P−1)/(3M+P−1), and holds P. It
/// defers the weight gradients of linear layers by replacing these layers. It cannot replace one that its parent module holds in a field
/// declared as <c>Linear</c>, so such a layer's gradients are not deferred.
/// </para>
/// </remarks>
public sealed record PipelineSchedule
{
    private enum Order
    {
        GPipe,
        OneForwardOneBackward,
        Interleaved,
        ZeroBubble,
    }

    // More than any model has layers, and small enough that products with it do not overflow.
    private const int MaxChunks = 1024;

    private readonly Order order;

    private PipelineSchedule(Order order, int chunks = 1)
    {
        this.order = order;
        Chunks = chunks;
    }

    /// <summary>
    /// All forward passes, then all backward passes (Huang et al. 2019, "GPipe"): every micro-batch's activations are in memory at once.
    /// </summary>
    public static PipelineSchedule GPipe { get; } = new(Order.GPipe);

    /// <summary>
    /// The 1F1B schedule: after a warm-up, each stage alternates one forward and one backward pass. With P stages, stage s (from 0) keeps
    /// at most P - s micro-batches in flight (Narayanan et al. 2019, "PipeDream"; with a flush after each step, Narayanan et al. 2021,
    /// section 2.2.1).
    /// </summary>
    public static PipelineSchedule OneForwardOneBackward { get; } = new(Order.OneForwardOneBackward);

    /// <summary>
    /// The ZB-H1 schedule: 1F1B with weight gradients deferred into idle time (Qi et al. 2023, "Zero bubble pipeline parallelism", section
    /// 2.3). Each stage keeps at most as many micro-batches in flight as there are stages.
    /// </summary>
    public static PipelineSchedule ZeroBubble { get; } = new(Order.ZeroBubble);

    /// <summary>The number of model chunks (virtual stages) per pipeline stage.</summary>
    public int Chunks { get; }

    /// <summary>
    /// Whether the schedule splits each backward pass into an input-gradient pass (<see cref="PipelineOperationKind.BackwardInput"/>) and a
    /// weight-gradient pass (<see cref="PipelineOperationKind.BackwardWeight"/>).
    /// </summary>
    public bool SplitsBackward => order == Order.ZeroBubble;

    /// <summary>
    /// Returns interleaved 1F1B with several model chunks per stage, which shrinks the pipeline bubble (Narayanan et al. 2021, "Efficient
    /// large-scale language model training on GPU clusters using Megatron-LM", section 2.2.2). Micro-batches run in groups of one per
    /// stage; the last group may be smaller.
    /// </summary>
    /// <param name="chunks">The number of chunks per stage, from 1 to 1,024.</param>
    public static PipelineSchedule Interleaved(int chunks)
    {
        ArgumentOutOfRangeException.ThrowIfLessThan(chunks, 1);
        ArgumentOutOfRangeException.ThrowIfGreaterThan(chunks, MaxChunks);
        return new PipelineSchedule(Order.Interleaved, chunks);
    }

    /// <summary>
    /// Parses a schedule: <c>gpipe</c>, <c>1f1b</c>, <c>interleaved:V</c> (V model chunks per stage) or <c>zero-bubble</c>.
    /// </summary>
    /// <exception cref="FormatException">The text is not a known schedule.</exception>
    public static PipelineSchedule Parse(string text)
    {
        ArgumentNullException.ThrowIfNull(text);
        const string Prefix = "interleaved:";
        if (text.StartsWith(Prefix, StringComparison.Ordinal)
            && int.TryParse(text.AsSpan(Prefix.Length), NumberStyles.None, CultureInfo.InvariantCulture, out int chunks)
            && chunks is >= 1 and <= MaxChunks)
        {
            return Interleaved(chunks);
        }

        return text switch
        {
            "gpipe" => GPipe,
            "1f1b" => OneForwardOneBackward,
            "zero-bubble" => ZeroBubble,
            _ => throw new FormatException(
                $"unknown pipeline schedule '{text}': expected gpipe, 1f1b, interleaved:V (V from 1 to {MaxChunks} chunks per stage) or "
                + "zero-bubble"),
        };
    }

    /// <summary>Returns the operations that <paramref name="stage"/> runs in one step, in order.</summary>
    /// <param name="stages">The number of stages, at least 1.</param>
    /// <param name="stage">The zero-based stage.</param>
    /// <param name="microBatches">The number of micro-batches, at least 0.</param>
    internal IReadOnlyList<PipelineOperation> Operations(int stages, int stage, int microBatches)
    {
        ArgumentOutOfRangeException.ThrowIfLessThan(stages, 1);
        ArgumentOutOfRangeException.ThrowIfNegative(stage);
        ArgumentOutOfRangeException.ThrowIfGreaterThanOrEqual(stage, stages);
        ArgumentOutOfRangeException.ThrowIfNegative(microBatches);
        // The schedule is laid out for full groups of micro-batches. Omitting the micro-batches that the last group lacks keeps the order
        // of the other operations, and so their dependencies.
        int groups = (microBatches + stages - 1) / stages;
        int passes = Chunks * groups * stages;
        int warmupPasses = Math.Min(passes, order switch
        {
            Order.GPipe => passes,
            Order.Interleaved => (2 * (stages - stage - 1)) + ((Chunks - 1) * stages),
            _ => stages - stage - 1,
        });
        // The number of passes by which a stage delays a micro-batch's weight gradients. It then holds as many micro-batches as the first
        // stage, which delays nothing.
        int weightDelay = SplitsBackward ? stage : 0;
        var operations = new List<PipelineOperation>((SplitsBackward ? 3 : 2) * Chunks * microBatches);
        for (int pass = 0; pass < passes + warmupPasses + weightDelay; pass++)
        {
            Add(PipelineOperationKind.Forward, pass);
            Add(SplitsBackward ? PipelineOperationKind.BackwardInput : PipelineOperationKind.Backward, pass - warmupPasses);
            if (SplitsBackward) Add(PipelineOperationKind.BackwardWeight, pass - warmupPasses - weightDelay);
        }

        return operations;

        // A group of micro-batches goes through all chunks of a stage before the next group starts.
        void Add(PipelineOperationKind kind, int pass)
        {
            if (pass < 0 || pass >= passes) return;
            (int group, int within) = Math.DivRem(pass, stages * Chunks);
            (int chunk, int offset) = Math.DivRem(within, stages);
            int microBatch = (group * stages) + offset;
            if (microBatch < microBatches)
            {
                operations.Add(new PipelineOperation(kind, kind == PipelineOperationKind.Forward ? chunk : Chunks - 1 - chunk, microBatch));
            }
        }
    }

    /// <summary>
    /// Returns the theoretical fraction of a step that a stage is idle, assuming equal chunk costs and free communication. It is (P - 1) /
    /// (V · M + P - 1) for P stages, M micro-batches and V chunks per stage. For zero-bubble, with M ≥ P and equal times for the forward
    /// pass and both backward halves, it is (P - 1) / (3 · M + P - 1). For interleaved schedules where P does not divide M, it is a lower
    /// bound. NaN without micro-batches.
    /// </summary>
    public double BubbleFraction(int stages, int microBatches)
    {
        ArgumentOutOfRangeException.ThrowIfLessThan(stages, 1);
        ArgumentOutOfRangeException.ThrowIfNegative(microBatches);
        if (microBatches == 0) return double.NaN;
        int work = SplitsBackward ? 3 * microBatches : Chunks * microBatches;
        return (stages - 1) / (double)(work + stages - 1);
    }

    /// <summary>Formats this value in the syntax that <see cref="Parse"/> accepts.</summary>
    public override string ToString() => order switch
    {
        Order.GPipe => "gpipe",
        Order.OneForwardOneBackward => "1f1b",
        Order.ZeroBubble => "zero-bubble",
        _ => string.Create(CultureInfo.InvariantCulture, $"interleaved:{Chunks}"),
    };
}
