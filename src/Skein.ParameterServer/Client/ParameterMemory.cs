namespace Skein.ParameterServer.Client;

/// <summary>Points to a parameter's float32 values. The memory must not move or be freed while a call uses it.</summary>
/// <param name="Address">The first value's address; 0 for a gradient that does not exist.</param>
/// <param name="Length">The number of values.</param>
internal readonly record struct ParameterMemory(nint Address, long Length)
{
    /// <summary>Whether the values are missing, as for a parameter without a gradient.</summary>
    public bool IsAbsent => Address == 0 && Length > 0;

    /// <summary>Returns a span over a range of the values.</summary>
    /// <exception cref="ArgumentOutOfRangeException">The range is out of bounds.</exception>
    public unsafe Span<float> Slice(long start, int length)
    {
        ArgumentOutOfRangeException.ThrowIfGreaterThan(start + length, Length);
        return new Span<float>((float*)Address + start, length);
    }
}

/// <summary>The gradients of some rows of an embedding table.</summary>
/// <param name="Table">The table's index in the list passed to Open.</param>
/// <param name="Ids">The rows; one that occurs several times counts with the sum of its gradients.</param>
/// <param name="Gradients">As many values per id as a row has.</param>
internal sealed record RowGradients(int Table, long[] Ids, float[] Gradients);

/// <summary>A worker's request for rows of an embedding table.</summary>
/// <param name="Table">The table's index in the list passed to Open.</param>
/// <param name="Ids">The row indices; duplicates are allowed.</param>
/// <param name="Rows">Receives the rows, concatenated in the order of <paramref name="Ids"/>.</param>
internal sealed record RowPull(int Table, long[] Ids, float[] Rows);

/// <summary>The data that a worker pushes after one step.</summary>
internal sealed record StepPush
{
    /// <summary>The number of steps that the worker pushed before: 0, 1, 2, …</summary>
    public required long Clock { get; init; }

    /// <summary>The learning rate of this step.</summary>
    public required double LearningRate { get; init; }

    /// <summary>This worker's contribution to the mean loss over the global batch. Summed only by synchronous servers.</summary>
    public double Loss { get; init; }

    /// <summary>
    /// This worker's contribution, 0 or more, to the total weight by which a synchronous server divides the summed gradients. A total of 0
    /// skips the update. Null means that the gradients are already scaled to sum to the mean.
    /// </summary>
    public double? Weight { get; init; }

    /// <summary>
    /// Whether <c>ssp</c> and <c>async</c> servers accumulate this push into a global batch, and divide by the batch's total
    /// <see cref="Weight"/> (1 for a push without one). Otherwise the push is an update by itself.
    /// </summary>
    public bool IsPartOfBatch { get; init; }

    /// <summary>
    /// The norm to which the servers clip the global batch's gradient, the same on all workers; null for no limit. With <c>bsp</c> and
    /// several shards, the push then waits for the other workers. Other consistencies need <see cref="IsPartOfBatch"/>.
    /// </summary>
    public double? MaxNorm { get; init; }

    /// <summary>The absolute value to which each element is clipped before <see cref="MaxNorm"/> applies; null for no limit.</summary>
    public double? MaxValue { get; init; }

    /// <summary>Asks all workers of a synchronous job to stop after this step.</summary>
    public bool Stop { get; init; }

    /// <summary>The work-queue chunk that produced the gradients, used to apply each chunk only once; null without a work queue.</summary>
    public (int Epoch, int Chunk)? Work { get; init; }

    /// <summary>
    /// The gradients, in the order in which the parameters were opened. An absent gradient leaves its parameter unchanged.
    /// </summary>
    public required IReadOnlyList<ParameterMemory> Gradients { get; init; }

    /// <summary>
    /// The indices of the parameters whose gradients were already sent by <see cref="ParameterServerClient.PushAhead"/>. They must still be
    /// in <see cref="Gradients"/>, so that they can be resent after a server failover.
    /// </summary>
    public IReadOnlySet<int> SentAhead { get; init; } = new HashSet<int>();

    /// <summary>The gradients of embedding-table rows.</summary>
    public IReadOnlyList<RowGradients> Rows { get; init; } = [];
}

/// <summary>
/// The metadata that the servers return with pulled parameters: the summed loss and weight, a stop flag, and the bytes received.
/// </summary>
/// <param name="Loss">
/// The sum of the workers' losses in the step before, which is their mean where they are parts of it; synchronous jobs only.
/// </param>
/// <param name="Weight">The sum of the workers' <see cref="StepPush.Weight"/> values in that step; NaN if they sent none.</param>
/// <param name="Stop">Whether some worker asked to stop; synchronous jobs only.</param>
/// <param name="BytesReceived">The bytes of parameters and rows; of parameters 0 when the worker had the newest values.</param>
internal readonly record struct PullAnswer(double Loss, double Weight, bool Stop, long BytesReceived);
