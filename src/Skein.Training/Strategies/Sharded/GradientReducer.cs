using System.Diagnostics;
using Skein.Collectives;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Reduces units' gradients to the ranks' shards, piece by piece, through little memory: a piece is the same range of all
/// shards. In the background there are two pieces of memory in turn, so that one is filled while the other is under way. Not
/// thread-safe.
/// </summary>
internal sealed class GradientReducer : IDisposable
{
    // On the CPU a piece fits the caches. On an accelerator, each call costs more than its size.
    private const int ChunkElements = 1 << 20, DeviceChunkElements = 16 << 20;

    // The trained units size the pieces, but a larger one may be unfrozen later.
    private const int FrozenChunkElements = 1 << 12;

    private readonly TensorBackend backend;
    private readonly Action<TimeSpan> addWait;
    private readonly Slot[] slots;
    private readonly long chunkLength;
    private int next;

    /// <param name="backend">Connects the ranks.</param>
    /// <param name="units">The units to reduce.</param>
    /// <param name="overlap">Whether reductions run in the background.</param>
    /// <param name="addWait">Told how long the caller has waited for other ranks.</param>
    public GradientReducer(TensorBackend backend, IReadOnlyList<ShardedUnit> units, bool overlap, Action<TimeSpan> addWait)
    {
        this.backend = backend;
        this.addWait = addWait;
        (int ranks, Device device) = (backend.Group.WorldSize, units[0].Parameters[0].Parameter.device);
        long longest = units.Max(static unit => unit.IsTrained ? unit.ShardLength : Math.Min(unit.ShardLength, FrozenChunkElements));
        chunkLength = Math.Min(longest, (HostStaging.IsAddressable(device) ? ChunkElements : DeviceChunkElements) / ranks);
        // Host staging need not return the gradient of an offloaded shard to the device.
        Device target = backend is HostBackend ? units[0].Shard.Flat.device : device;
        slots =
        [
            .. Enumerable.Range(0, overlap ? 2 : 1)
                .Select(_ => new Slot(new(chunkLength * ranks, ScalarType.Float32, device), new(chunkLength, ScalarType.Float32, target))),
        ];
    }

    /// <summary>Returns the most memory of the pieces, given the number of elements in the largest trained unit.</summary>
    public static double CountBufferBytes(double unit, int ranks, bool isOnDevice) =>
        2 * sizeof(float) * Math.Min(unit, isOnDevice ? DeviceChunkElements : ChunkElements) * (1 + (1.0 / ranks));

    /// <summary>
    /// Begins to average a unit's gradients; <see cref="Finish()"/> ends it. All ranks reduce the same units in the same order.
    /// </summary>
    public void Start(ShardedUnit unit)
    {
        for (long start = 0; start < unit.ShardLength; start += chunkLength) Start(unit, start, Math.Min(start + chunkLength, unit.ShardLength));
        unit.Gradients.Drop();
        if (slots.Length == 1) Finish();
    }

    /// <summary>Waits for what is under way, and adds it to the shards' gradients.</summary>
    public void Finish()
    {
        // The older one first, as in every rank.
        for (int i = 0; i < slots.Length; i++) Finish(slots[(next + i) % slots.Length]);
    }

    public void Dispose()
    {
        foreach (Slot slot in slots) slot.Dispose();
    }

    private void Start(ShardedUnit unit, long from, long to)
    {
        Slot slot = slots[next];
        next = (next + 1) % slots.Length;
        Finish(slot);
        int length = (int)(to - from);
        using Tensor input = slot.Input.Flat.narrow(0, 0, length * backend.Group.WorldSize), output = slot.Output.Flat.narrow(0, 0, length);
        unit.Gradients.CopyTo(input, from, to);
        (slot.Unit, slot.From, slot.Length) = (unit, from, length);
        long start = Stopwatch.GetTimestamp();
        var call = TensorCall.ReduceScatter(input, output, ReduceOperation.Average);
        if (slots.Length > 1) slot.Pending = backend.Start(call);
        else backend.Run(call);
        addWait(Stopwatch.GetElapsedTime(start));
    }

    private void Finish(Slot slot)
    {
        if (slot.Unit is not { } unit) return;
        slot.Unit = null;
        long start = Stopwatch.GetTimestamp();
        slot.Pending?.Wait();
        slot.Pending = null;
        addWait(Stopwatch.GetElapsedTime(start));
        using Tensor part = slot.Output.Flat.narrow(0, 0, slot.Length);
        unit.Shard.AddGradient(part, slot.From);
    }

    private sealed class Slot(UnitMemory input, UnitMemory output) : IDisposable
    {
        public UnitMemory Input => input;

        public UnitMemory Output => output;

        public ShardedUnit? Unit { get; set; }

        public long From { get; set; }

        public int Length { get; set; }

        public ITransfer? Pending { get; set; }

        public void Dispose()
        {
            Pending?.Abandon();
            Input.Dispose();
            Output.Dispose();
        }
    }
}
