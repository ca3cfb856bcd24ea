using System.Diagnostics;
using Skein.Collectives;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>The direction in which a tensor crosses the boundary between two chunks.</summary>
internal enum Crossing
{
    Activation,
    Gradient,
}

/// <summary>
/// Carries tensors between a chunk and the next one, boundary b lying after chunk b: of n samples an activation [k · n, …] forward, and its
/// gradient, of the same shape, back. The first activation over each boundary announces its type, k and the other dimensions; from then on
/// messages are bytes only, and have to be like it but for n. Sends run in the background; so do receives that were announced with
/// <see cref="PostReceive"/>. Not thread-safe.
/// </summary>
internal sealed class BoundaryExchange(TensorBackend backend, int chunks, Device device)
{
    private const int MaxDimensions = 8;
    private const int Kinds = 4;
    private const int DescriptionKind = 2;

    /// <summary>The kind of tags that are left for others.</summary>
    public const int TiedGradientKind = 3;

    private readonly Dictionary<int, BoundaryFormat> formats = [];
    private readonly Dictionary<long, Stack<Tensor>> pool = [];
    private readonly Dictionary<BoundaryMessage, (Tensor Buffer, ITransfer Handle)> postedReceives = [];
    private readonly List<(ITransfer Handle, Tensor Value)> sends = [];
    private readonly Dictionary<int, List<(int Round, BoundaryMessage Message)>> orders = [];
    private readonly Queue<(int Round, BoundaryMessage Message, int Samples)> unstarted = [];

    private ProcessGroup Group => backend.Group;

    /// <summary>The time that this rank has waited for messages.</summary>
    public TimeSpan WaitTime { get; private set; }

    /// <summary>A message tag of a kind; <paramref name="number"/> tells those of one kind apart.</summary>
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
    /// <exception cref="InvalidOperationException">It is not like the ones before.</exception>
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

    /// <summary>Begins to receive in the background, if it is known by now what will come.</summary>
    public void PostReceive(Crossing crossing, int boundary, int microBatch, int samples)
    {
        var message = new BoundaryMessage(crossing, boundary, microBatch);
        if (!backend.MatchesByOrder && formats.ContainsKey(boundary) && !postedReceives.ContainsKey(message)) StartReceive(message, samples);
    }

    /// <summary>
    /// Waits for a tensor [k · <paramref name="samples"/>, …], on the model's device. An activation goes back to the pool by
    /// <see cref="Recycle"/>; both belong to the caller.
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

    /// <summary>Takes an activation back, once nothing refers to its memory.</summary>
    public void Recycle(Tensor activation)
    {
        long size = activation.numel();
        if (!pool.TryGetValue(size, out Stack<Tensor>? free)) pool[size] = free = [];
        free.Push(activation);
    }

    /// <summary>Waits until all that was sent is out of this rank's hands.</summary>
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

    /// <summary>Frees the pool. What messages still refer to after an error is left to them.</summary>
    public void Free()
    {
        foreach (Tensor tensor in pool.Values.SelectMany(static free => free)) tensor.Dispose();
        pool.Clear();
    }

    /// <summary>Advances the step's order to a message that the caller is about to start, and returns its round.</summary>
    private int StartReceivesBefore(BoundaryMessage message)
    {
        while (unstarted.TryDequeue(out var next))
        {
            if (next.Message == message) return next.Round;
            StartReceive(next.Message, next.Samples);
        }

        return 0;
    }

    // The senders of a round would otherwise wait until this stage needs their tensors.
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
        (int peer, int boundary) = (message.SourceChunk % Group.WorldSize, message.Boundary);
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

    // Parameters may keep a view of a gradient as theirs, so that its memory cannot be used again.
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
    /// The type and shape of what crosses a boundary: [<paramref name="RowsPerSample"/> · samples, <paramref name="TrailingShape"/>].
    /// </summary>
    private sealed record BoundaryFormat(ScalarType Type, long RowsPerSample, long[] TrailingShape)
    {
        public const int DescriptionLength = MaxDimensions + 2;

        // No device holds more, so such a description is damaged.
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
            description[0] = (long)Type;
            description[1] = RowsPerSample;
            Array.Fill(description, -1, 2, MaxDimensions);
            TrailingShape.CopyTo(description, 2);
            return description;
        }

        public static BoundaryFormat Read(long[] description, int boundary)
        {
            long[] trailingShape = [.. description.Skip(2).TakeWhile(static length => length >= 0)];
            double elements = trailingShape.Aggregate((double)description[1], static (product, length) => product * length);
            if (!Enum.IsDefined((ScalarType)description[0]) || description[1] < 1 || elements > MaxSampleElements)
            {
                throw new InvalidOperationException(
                    $"chunk {boundary} of the pipeline sent the invalid tensor type and shape [{string.Join(", ", description)}]");
            }

            return new BoundaryFormat((ScalarType)description[0], description[1], trailingShape);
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
