using System.Diagnostics;
using Skein.Training.Backends;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.Pipeline;

/// <summary>What crosses the boundary between two chunks of a pipeline: an activation going forward, or its gradient going back.</summary>
internal enum Crossing
{
    Activation,
    Gradient,
}

/// <summary>
/// Sends and receives the activations and gradients between pipeline stages, like Megatron-LM's <c>p2p_communication</c>. A chunk is a run
/// of consecutive layers, and boundary b lies between chunks b and b + 1. Not thread-safe.
/// </summary>
/// <remarks>
/// For n samples, an activation and its gradient have the shape [k · n, …]. The first activation at each boundary announces its dtype, k
/// and the other dimensions. Later messages are raw bytes, so only n may change.
/// <para>Sends run in the background, and so do receives that <see cref="PostReceive"/> has started. A backend without message tags, such
/// as NCCL, matches sends and receives by their order, so all stages then start them in the order of <see cref="MessageOrder"/>.</para>
/// </remarks>
internal sealed class BoundaryExchange(TensorBackend backend, int chunks, Device device)
{
    private const int MaxDimensions = 8;
    // There are four kinds of message tags. Kinds 0 and 1 are the values of Crossing.
    private const int Kinds = 4;
    private const int DescriptionKind = 2;

    /// <summary>The kind of tag that <see cref="TiedParameters"/> uses.</summary>
    public const int TiedGradientKind = 3;

    private readonly Dictionary<int, BoundaryFormat> formats = [];
    // Reusable receive buffers for activations, by their number of elements.
    private readonly Dictionary<long, Stack<Tensor>> pool = [];
    private readonly Dictionary<BoundaryMessage, (Tensor Buffer, ITransfer Handle)> postedReceives = [];
    private readonly List<(ITransfer Handle, Tensor Value)> sends = [];

    // Only for a backend that matches by order: the order for each number of micro-batches, and the rest of this step's order. In a round,
    // each stage whose input has arrived runs one pass, and then the stages exchange the resulting messages.
    private readonly Dictionary<int, List<(int Round, BoundaryMessage Message)>> orders = [];
    private readonly Queue<(int Round, BoundaryMessage Message, int Samples)> unstarted = [];

    private ProcessGroup Group => backend.Group;

    /// <summary>The time that this rank has waited for messages.</summary>
    public TimeSpan WaitTime { get; private set; }

    /// <summary>Returns the message tag for a kind of message and a number that is unique within that kind.</summary>
    public static int Tag(int kind, int number) => checked((number * Kinds) + kind);

    /// <summary>Fixes the <see cref="MessageOrder"/> of a step, if the backend needs one. A single forward pass needs none.</summary>
    public void BeginStep(PipelineSchedule schedule, int microBatches, StepBatch batch)
    {
        if (!backend.MatchesByOrder) return;
        if (!orders.TryGetValue(microBatches, out var order))
        {
            order = orders[microBatches] = MessageOrder.Of(schedule, Group.WorldSize, Group.Rank, microBatches);
        }

        unstarted.Clear();
        foreach ((int round, BoundaryMessage message) in order) unstarted.Enqueue((round, message, batch.SizeOf(message.MicroBatch)));
    }

    /// <summary>
    /// Sends a tensor [k · <paramref name="samples"/>, …] across a boundary. It must not be changed before <see cref="Flush"/>.
    /// </summary>
    /// <exception cref="InvalidOperationException">The dtype or shape does not match the boundary's earlier tensors.</exception>
    public void Send(Crossing crossing, int boundary, int microBatch, int samples, Tensor value)
    {
        var message = new BoundaryMessage(crossing, boundary, microBatch);
        int peer = message.TargetChunk % Group.WorldSize;
        if (!formats.TryGetValue(boundary, out BoundaryFormat? format))
        {
            format = formats[boundary] = BoundaryFormat.Of(value, samples, boundary);
            Group.Send<long>(format.Describe(), peer, Tag(DescriptionKind, boundary));
        }

        format.Check(value, samples, boundary);
        using Tensor detached = value.detach();
        Tensor sent = detached.contiguous().DetachFromDisposeScope();
        ReleaseCompletedSends();
        int round = StartReceivesBefore(message);
        sends.Add((backend.Start(TensorCall.Send(sent, peer, TagOf(message))), sent));
        StartReceivesOf(round);
    }

    /// <summary>Starts a receive in the background, if the boundary's shape is already known and the backend allows any order.</summary>
    public void PostReceive(Crossing crossing, int boundary, int microBatch, int samples)
    {
        var message = new BoundaryMessage(crossing, boundary, microBatch);
        if (backend.MatchesByOrder || !formats.ContainsKey(boundary)) return;
        if (!postedReceives.ContainsKey(message)) StartReceive(message, samples);
    }

    /// <summary>
    /// Waits for a tensor [k · <paramref name="samples"/>, …], on the model's device. The caller owns the tensor, and can return an
    /// activation to the pool with <see cref="Recycle"/>.
    /// </summary>
    public Tensor Receive(Crossing crossing, int boundary, int microBatch, int samples)
    {
        long start = Stopwatch.GetTimestamp();
        var message = new BoundaryMessage(crossing, boundary, microBatch);
        if (postedReceives.Remove(message, out var posted))
        {
            posted.Handle.Wait();
        }
        else
        {
            int round = StartReceivesBefore(message);
            TensorCall call = ReceiveCall(message, samples);
            backend.Run(call);
            posted.Buffer = call.Output;
            StartReceivesOf(round);
        }

        WaitTime += Stopwatch.GetElapsedTime(start);
        return posted.Buffer;
    }

    /// <summary>Returns a received activation to the pool. Nothing may refer to its memory any more.</summary>
    public void Recycle(Tensor activation)
    {
        long size = activation.numel();
        if (!pool.TryGetValue(size, out Stack<Tensor>? free)) pool[size] = free = [];
        free.Push(activation);
    }

    /// <summary>Waits until all sends have completed.</summary>
    public void Flush()
    {
        long start = Stopwatch.GetTimestamp();
        foreach ((ITransfer handle, Tensor value) in sends)
        {
            handle.Wait();
            value.Dispose();
        }

        sends.Clear();
        WaitTime += Stopwatch.GetElapsedTime(start);
    }

    /// <summary>Frees the pool. After an error, tensors that unfinished transfers still use are not freed.</summary>
    public void Free()
    {
        foreach (Tensor tensor in pool.Values.SelectMany(static free => free)) tensor.Dispose();
        pool.Clear();
    }

    /// <summary>Starts the receives that precede a message in the step's order, and returns that message's round.</summary>
    private int StartReceivesBefore(BoundaryMessage message)
    {
        while (unstarted.TryDequeue(out var next))
        {
            if (next.Message == message) return next.Round;
            StartReceive(next.Message, next.Samples);
        }

        return 0;
    }

    // Starts the round's remaining receives. Their senders would otherwise block until this stage needs the tensors.
    private void StartReceivesOf(int round)
    {
        while (unstarted.TryPeek(out var next) && next.Round == round && next.Message.TargetChunk % Group.WorldSize == Group.Rank)
        {
            StartReceive(unstarted.Dequeue().Message, next.Samples);
        }
    }

    private void StartReceive(BoundaryMessage message, int samples)
    {
        // The order also lists the gradients of integer activations, which neither stage exchanges.
        if (message.Crossing == Crossing.Gradient && !is_floating_point(formats[message.Boundary].Type)) return;
        TensorCall call = ReceiveCall(message, samples);
        postedReceives.Add(message, (call.Output, backend.Start(call)));
    }

    private TensorCall ReceiveCall(BoundaryMessage message, int samples)
    {
        int peer = message.SourceChunk % Group.WorldSize;
        int boundary = message.Boundary;
        if (!formats.TryGetValue(boundary, out BoundaryFormat? format))
        {
            var description = new long[BoundaryFormat.DescriptionLength];
            Group.Recv(description.AsSpan(), peer, Tag(DescriptionKind, boundary));
            format = formats[boundary] = BoundaryFormat.Read(description, boundary);
        }

        return TensorCall.Receive(AcquireBuffer(message.Crossing, format, samples), peer, TagOf(message));
    }

    private void ReleaseCompletedSends()
    {
        for (int i = sends.Count - 1; i >= 0; i--)
        {
            if (!sends[i].Handle.IsCompleted) continue;
            sends[i].Handle.Wait();
            sends[i].Value.Dispose();
            sends.RemoveAt(i);
        }
    }

    // Gradient buffers are not pooled, because a parameter's grad may be a view of a received gradient.
    private Tensor AcquireBuffer(Crossing crossing, BoundaryFormat format, int samples)
    {
        long[] shape = format.Shape(samples);
        if (crossing == Crossing.Activation && pool.TryGetValue(format.Elements(samples), out Stack<Tensor>? free))
        {
            // Boundaries may differ in shape for the same number of elements.
            if (free.TryPeek(out Tensor? tensor) && tensor.dtype == format.Type && tensor.shape.SequenceEqual(shape)) return free.Pop();
        }

        return empty(shape, format.Type, device).DetachFromDisposeScope();
    }

    private int TagOf(BoundaryMessage message) => Tag((int)message.Crossing, checked((message.MicroBatch * chunks) + message.Boundary));

    /// <summary>
    /// The dtype and shape of the tensors at one boundary: [<paramref name="RowsPerSample"/> · samples, <paramref name="TrailingShape"/>].
    /// </summary>
    private sealed record BoundaryFormat(ScalarType Type, long RowsPerSample, long[] TrailingShape)
    {
        // The description on the wire is the dtype, the rows per sample, and the trailing shape padded with -1.
        public const int DescriptionLength = MaxDimensions + 2;
        private const int TypeSlot = 0, RowsSlot = 1, FirstShapeSlot = 2;

        // No device could hold a larger sample, so such a description is corrupt.
        private const long MaxSampleElements = 1L << 36;

        public static BoundaryFormat Of(Tensor value, int samples, int boundary)
        {
            long[] shape = value.shape;
            if (shape.Length is 0 or > MaxDimensions || shape[0] == 0 || shape[0] % samples != 0)
            {
                throw new InvalidOperationException(
                    $"chunk {boundary} of the pipeline returned a tensor of shape [{string.Join(", ", shape)}] for {samples} samples: it "
                    + $"may have at most {MaxDimensions} dimensions, and the first must be the batch size or a multiple of it");
            }

            return new BoundaryFormat(value.dtype, shape[0] / samples, shape[1..]);
        }

        public long[] Describe()
        {
            var description = new long[DescriptionLength];
            description[TypeSlot] = (long)Type;
            description[RowsSlot] = RowsPerSample;
            Array.Fill(description, -1, FirstShapeSlot, MaxDimensions);
            TrailingShape.CopyTo(description, FirstShapeSlot);
            return description;
        }

        public static BoundaryFormat Read(long[] description, int boundary)
        {
            var type = (ScalarType)description[TypeSlot];
            long rowsPerSample = description[RowsSlot];
            long[] trailingShape = [.. description.Skip(FirstShapeSlot).TakeWhile(static length => length >= 0)];
            double elements = trailingShape.Aggregate((double)rowsPerSample, static (product, length) => product * length);
            if (!Enum.IsDefined(type) || rowsPerSample < 1 || elements > MaxSampleElements)
            {
                throw new InvalidOperationException(
                    $"chunk {boundary} of the pipeline sent the invalid tensor type and shape [{string.Join(", ", description)}]");
            }

            return new BoundaryFormat(type, rowsPerSample, trailingShape);
        }

        public long[] Shape(int samples) => [RowsPerSample * samples, .. TrailingShape];

        public long Elements(int samples) => TrailingShape.Aggregate(RowsPerSample * samples, static (product, length) => product * length);

        public void Check(Tensor value, int samples, int boundary)
        {
            long[] expected = Shape(samples);
            if (value.dtype == Type && value.shape.SequenceEqual(expected)) return;
            throw new InvalidOperationException(
                $"chunks {boundary} and {boundary + 1} of the pipeline expect to exchange {Type}[{string.Join(", ", expected)}] for "
                + $"{samples} samples, but got {value.dtype}[{string.Join(", ", value.shape)}]: only the batch dimension of a chunk's "
                + "output may change between micro-batches");
        }
    }
}
