namespace Skein.Collectives;

public sealed unsafe partial class ProcessGroup
{
    /// <summary>Reduces the buffers of all ranks element-wise, and leaves the result in every rank's buffer.</summary>
    /// <param name="buffer">
    /// The contribution, replaced by the result: bitwise equal on all ranks. The same length on every rank, 0 included.
    /// </param>
    /// <param name="operation">The reduction to apply.</param>
    /// <param name="file">The caller's source file, supplied by the compiler for the flight recorder.</param>
    /// <param name="line">The caller's line number, supplied by the compiler.</param>
    public void AllReduce<T>(
        Span<T> buffer, ReduceOperation operation = ReduceOperation.Sum,
        [CallerFilePath] string file = "", [CallerLineNumber] int line = 0)
        where T : unmanaged
    {
        fixed (T* pointer = buffer) Run(AllReduceCall<T>(pointer, buffer.Length, operation), file, line);
    }

    /// <inheritdoc cref="AllReduce{T}"/>
    public CollectiveHandle AllReduceAsync<T>(
        Memory<T> buffer, ReduceOperation operation = ReduceOperation.Sum,
        [CallerFilePath] string file = "", [CallerLineNumber] int line = 0)
        where T : unmanaged =>
        Start<T>(AllReduceCall<T>(null, buffer.Length, operation), default, buffer, file, line);

    /// <summary>
    /// Reduces the inputs of all ranks and gives each rank one part of the result. If the length does not divide evenly, the first ranks
    /// get one extra element.
    /// </summary>
    /// <param name="input">The contribution, the same length on every rank; left as it is.</param>
    /// <param name="output">Receives this rank's part.</param>
    /// <param name="operation">The reduction to apply.</param>
    /// <param name="file">The caller's source file, supplied by the compiler for the flight recorder.</param>
    /// <param name="line">The caller's line number, supplied by the compiler.</param>
    /// <exception cref="ArgumentException">The output's length differs from this rank's part.</exception>
    public void ReduceScatter<T>(
        ReadOnlySpan<T> input, Span<T> output, ReduceOperation operation = ReduceOperation.Sum,
        [CallerFilePath] string file = "", [CallerLineNumber] int line = 0)
        where T : unmanaged
    {
        fixed (T* source = input, target = output)
        {
            Run(ReduceScatterCall<T>(source, input.Length, target, output.Length, operation), file, line);
        }
    }

    /// <inheritdoc cref="ReduceScatter{T}"/>
    public CollectiveHandle ReduceScatterAsync<T>(
        ReadOnlyMemory<T> input, Memory<T> output, ReduceOperation operation = ReduceOperation.Sum,
        [CallerFilePath] string file = "", [CallerLineNumber] int line = 0)
        where T : unmanaged =>
        Start(ReduceScatterCall<T>(null, input.Length, null, output.Length, operation), input, output, file, line);

    /// <summary>Concatenates the inputs of all ranks, in rank order, on every rank.</summary>
    /// <param name="input">This rank's part.</param>
    /// <param name="output">Receives all parts; the same length on every rank.</param>
    /// <param name="counts">
    /// The number of elements in each rank's part, the same on every rank. If omitted, the output is split evenly, with one extra element
    /// for the first ranks if needed.
    /// </param>
    /// <param name="file">The caller's source file, supplied by the compiler for the flight recorder.</param>
    /// <param name="line">The caller's line number, supplied by the compiler.</param>
    /// <exception cref="ArgumentException">The input's length differs from this rank's part.</exception>
    public void AllGather<T>(
        ReadOnlySpan<T> input, Span<T> output, ReadOnlySpan<int> counts = default,
        [CallerFilePath] string file = "", [CallerLineNumber] int line = 0)
        where T : unmanaged
    {
        fixed (T* source = input, target = output)
        {
            Run(AllGatherCall<T, int>(source, input.Length, target, output.Length, counts), file, line);
        }
    }

    /// <inheritdoc cref="AllGather{T}"/>
    public CollectiveHandle AllGatherAsync<T>(
        ReadOnlyMemory<T> input, Memory<T> output, ReadOnlySpan<int> counts = default,
        [CallerFilePath] string file = "", [CallerLineNumber] int line = 0)
        where T : unmanaged =>
        Start(AllGatherCall<T, int>(null, input.Length, null, output.Length, counts), input, output, file, line);

    /// <summary>Copies the root's buffer to all ranks.</summary>
    /// <param name="buffer">Sent by the root, filled on the others; the same length on every rank.</param>
    /// <param name="root">The rank that sends.</param>
    /// <param name="file">The caller's source file, supplied by the compiler for the flight recorder.</param>
    /// <param name="line">The caller's line number, supplied by the compiler.</param>
    public void Broadcast<T>(
        Span<T> buffer, int root = 0, [CallerFilePath] string file = "", [CallerLineNumber] int line = 0)
        where T : unmanaged
    {
        fixed (T* pointer = buffer) Run(RootedCall<T>(CollectiveCode.Broadcast, null, pointer, buffer.Length, root), file, line);
    }

    /// <inheritdoc cref="Broadcast{T}"/>
    public CollectiveHandle BroadcastAsync<T>(
        Memory<T> buffer, int root = 0, [CallerFilePath] string file = "", [CallerLineNumber] int line = 0)
        where T : unmanaged =>
        Start<T>(RootedCall<T>(CollectiveCode.Broadcast, null, null, buffer.Length, root), default, buffer, file, line);

    /// <summary>Reduces the buffers of all ranks into the root's buffer. The other ranks' buffers are left with partial results.</summary>
    /// <param name="buffer">The contribution; the same length on every rank.</param>
    /// <param name="root">The rank that gets the result.</param>
    /// <param name="operation">The reduction to apply.</param>
    /// <param name="file">The caller's source file, supplied by the compiler for the flight recorder.</param>
    /// <param name="line">The caller's line number, supplied by the compiler.</param>
    public void Reduce<T>(
        Span<T> buffer, int root = 0, ReduceOperation operation = ReduceOperation.Sum,
        [CallerFilePath] string file = "", [CallerLineNumber] int line = 0)
        where T : unmanaged
    {
        fixed (T* pointer = buffer) Run(RootedCall<T>(CollectiveCode.Reduce, null, pointer, buffer.Length, root, operation), file, line);
    }

    /// <inheritdoc cref="Reduce{T}"/>
    public CollectiveHandle ReduceAsync<T>(
        Memory<T> buffer, int root = 0, ReduceOperation operation = ReduceOperation.Sum,
        [CallerFilePath] string file = "", [CallerLineNumber] int line = 0)
        where T : unmanaged =>
        Start<T>(RootedCall<T>(CollectiveCode.Reduce, null, null, buffer.Length, root, operation), default, buffer, file, line);

    /// <summary>Collects the inputs of all ranks on the root, in rank order.</summary>
    /// <param name="input">This rank's part; the same length on every rank.</param>
    /// <param name="output">On the root, <see cref="WorldSize"/> times as long as the input; unused on the others.</param>
    /// <param name="root">The rank that collects.</param>
    /// <param name="file">The caller's source file, supplied by the compiler for the flight recorder.</param>
    /// <param name="line">The caller's line number, supplied by the compiler.</param>
    public void Gather<T>(
        ReadOnlySpan<T> input, Span<T> output, int root = 0, [CallerFilePath] string file = "", [CallerLineNumber] int line = 0)
        where T : unmanaged
    {
        fixed (T* source = input, target = output) Run(GatherCall<T>(source, input.Length, target, output.Length, root), file, line);
    }

    /// <inheritdoc cref="Gather{T}"/>
    public CollectiveHandle GatherAsync<T>(
        ReadOnlyMemory<T> input, Memory<T> output, int root = 0, [CallerFilePath] string file = "", [CallerLineNumber] int line = 0)
        where T : unmanaged =>
        Start(GatherCall<T>(null, input.Length, null, output.Length, root), input, output, file, line);

    /// <summary>Cuts the root's input into equal parts and gives each rank one.</summary>
    /// <param name="input">On the root, <see cref="WorldSize"/> times as long as the output; unused on the others.</param>
    /// <param name="output">Receives this rank's part; the same length on every rank.</param>
    /// <param name="root">The rank that gives.</param>
    /// <param name="file">The caller's source file, supplied by the compiler for the flight recorder.</param>
    /// <param name="line">The caller's line number, supplied by the compiler.</param>
    public void Scatter<T>(
        ReadOnlySpan<T> input, Span<T> output, int root = 0, [CallerFilePath] string file = "", [CallerLineNumber] int line = 0)
        where T : unmanaged
    {
        fixed (T* source = input, target = output) Run(ScatterCall<T>(source, input.Length, target, output.Length, root), file, line);
    }

    /// <inheritdoc cref="Scatter{T}"/>
    public CollectiveHandle ScatterAsync<T>(
        ReadOnlyMemory<T> input, Memory<T> output, int root = 0, [CallerFilePath] string file = "", [CallerLineNumber] int line = 0)
        where T : unmanaged =>
        Start(ScatterCall<T>(null, input.Length, null, output.Length, root), input, output, file, line);

    /// <summary>Sends one part of the input to each rank, and receives one part from each rank, in rank order.</summary>
    /// <param name="input">
    /// One part per rank, near-equal: the first ranks get one element more if it does not divide. The same length on every
    /// rank.
    /// </param>
    /// <param name="output">Receives one part per rank; without counts <see cref="WorldSize"/> times as long as this rank's part.</param>
    /// <param name="sendCounts">The elements for each rank, where parts differ.</param>
    /// <param name="receiveCounts">The number of elements to receive from each rank.</param>
    /// <param name="file">The caller's source file, supplied by the compiler for the flight recorder.</param>
    /// <param name="line">The caller's line number, supplied by the compiler.</param>
    public void AllToAll<T>(
        ReadOnlySpan<T> input, Span<T> output, ReadOnlySpan<int> sendCounts = default, ReadOnlySpan<int> receiveCounts = default,
        [CallerFilePath] string file = "", [CallerLineNumber] int line = 0)
        where T : unmanaged
    {
        fixed (T* source = input, target = output)
        {
            Run(AllToAllCall<T, int>(source, input.Length, target, output.Length, sendCounts, receiveCounts), file, line);
        }
    }

    /// <inheritdoc cref="AllToAll{T}"/>
    public CollectiveHandle AllToAllAsync<T>(
        ReadOnlyMemory<T> input, Memory<T> output, ReadOnlySpan<int> sendCounts = default, ReadOnlySpan<int> receiveCounts = default,
        [CallerFilePath] string file = "", [CallerLineNumber] int line = 0)
        where T : unmanaged =>
        Start(AllToAllCall<T, int>(null, input.Length, null, output.Length, sendCounts, receiveCounts), input, output, file, line);

    /// <summary>
    /// Like <see cref="AllToAll{T}"/> with counts, but the receivers know only a limit for each part, so that no exchange of lengths has to
    /// come first. A part is stored at the start of its place in <paramref name="output"/>, and must describe its own length.
    /// </summary>
    internal void AllToAllUpTo(
        ReadOnlySpan<byte> input, Span<byte> output, ReadOnlySpan<int> sendCounts, ReadOnlySpan<int> limits,
        [CallerFilePath] string file = "", [CallerLineNumber] int line = 0)
    {
        fixed (byte* source = input, target = output)
        {
            CollectiveCall call = AllToAllCall<byte, int>(source, input.Length, target, output.Length, sendCounts, limits);
            ArgumentOutOfRangeException.ThrowIfGreaterThan(sendCounts[Rank], limits[Rank]);
            call.Layout = CollectiveCall.LimitedCounts;
            Run(call, file, line);
        }
    }

    /// <summary>Returns when all ranks have called it.</summary>
    public void Barrier([CallerFilePath] string file = "", [CallerLineNumber] int line = 0) =>
        Run(NewCall(CollectiveCode.Barrier, ElementType.UInt8), file, line);

    /// <inheritdoc cref="Barrier"/>
    public CollectiveHandle BarrierAsync([CallerFilePath] string file = "", [CallerLineNumber] int line = 0) =>
        Start<byte>(NewCall(CollectiveCode.Barrier, ElementType.UInt8), default, default, file, line);
}
