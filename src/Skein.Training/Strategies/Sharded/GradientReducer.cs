using Skein.Training.Backends;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.Sharded;

/// <summary>
/// Reduce-scatters the gradients of sharding units to the ranks' shards. To need little memory, it works in chunks: a chunk is the same
/// range of every rank's shard. With overlap, it double-buffers, so that one chunk is filled while another is in flight. Not thread-safe.
/// </summary>
internal sealed class GradientReducer : IDisposable
{
    // On the CPU, a chunk should fit the caches. On a GPU, the fixed cost of each call favours larger chunks.
    private const int ChunkElements = 1 << 20, DeviceChunkElements = 16 << 20;

    // Frozen units limit the chunk size only up to this length. They are not reduced now, but may be unfrozen later.
    private const int FrozenChunkElements = 1 << 12;

    private readonly TensorBackend backend;
    private readonly Action<TimeSpan> addWait;
    private readonly Slot[] slots;
    private readonly long chunkLength;
    private int nextSlot;

    /// <param name="backend">The backend that runs the reduce-scatters.</param>
    /// <param name="units">The units to reduce.</param>
    /// <param name="overlap">Whether reductions run in the background.</param>
    /// <param name="addWait">Receives the time that this rank waits for others.</param>
    public GradientReducer(TensorBackend backend, IReadOnlyList<ShardedUnit> units, bool overlap, Action<TimeSpan> addWait)
    {
        this.backend = backend;
        this.addWait = addWait;
        int ranks = backend.Group.WorldSize;
        Device device = units[0].Parameters[0].Parameter.device;
        long longest = units.Max(static unit => unit.IsTrained ? unit.ShardLength : Math.Min(unit.ShardLength, FrozenChunkElements));
        chunkLength = Math.Min(longest, (HostStaging.IsAddressable(device) ? ChunkElements : DeviceChunkElements) / ranks);
        // Host staging need not return the gradient of an offloaded shard to the device.
        Device outputDevice = backend is HostBackend ? units[0].Shard.Flat.device : device;
        slots = [.. Enumerable.Range(0, overlap ? 2 : 1).Select(_ => CreateSlot())];

        Slot CreateSlot() => new(
            Input: new UnitMemory(chunkLength * ranks, ScalarType.Float32, device),
            Output: new UnitMemory(chunkLength, ScalarType.Float32, outputDevice));
    }

    /// <summary>Returns the maximum size of the buffers, given the number of elements in the largest trained unit.</summary>
    public static double CountBufferBytes(double unit, int ranks, bool isOnDevice) =>
        2 * sizeof(float) * Math.Min(unit, isOnDevice ? DeviceChunkElements : ChunkElements) * (1 + (1.0 / ranks));

    /// <summary>
    /// Starts to average a unit's gradients, and frees them; <see cref="Finish()"/> ends it. All ranks reduce the same units in the same
    /// order.
    /// </summary>
    public void Start(ShardedUnit unit)
    {
        for (long start = 0; start < unit.ShardLength; start += chunkLength)
        {
            StartChunk(unit, start, Math.Min(start + chunkLength, unit.ShardLength));
        }

        unit.Gradients.Drop();
        if (slots.Length == 1) Finish();
    }

    /// <summary>Waits for the chunks in flight, and adds them to the shards' gradients.</summary>
    public void Finish()
    {
        // The older chunk comes first, on every rank.
        for (int i = 0; i < slots.Length; i++) Finish(slots[(nextSlot + i) % slots.Length]);
    }

    public void Dispose()
    {
        foreach (Slot slot in slots) slot.Dispose();
    }

    private void StartChunk(ShardedUnit unit, long from, long to)
    {
        Slot slot = slots[nextSlot];
        nextSlot = (nextSlot + 1) % slots.Length;
        Finish(slot);

        int length = (int)(to - from);
        using Tensor input = slot.Input.Flat.narrow(0, 0, length * backend.Group.WorldSize);   // [ranks · length]
        using Tensor output = slot.Output.Flat.narrow(0, 0, length);                           // [length]
        unit.Gradients.CopyTo(input, from, to);
        slot.Unit = unit;
        slot.From = from;
        slot.Length = length;

        using var timer = new CommunicationTimer(addWait);
        var call = TensorCall.ReduceScatter(input, output, ReduceOperation.Average);
        if (slots.Length > 1) slot.Pending = backend.Start(call);
        else backend.Run(call);
    }

    private void Finish(Slot slot)
    {
        if (slot.Unit is not { } unit) return;
        slot.Unit = null;
        using (new CommunicationTimer(addWait)) slot.Pending?.Wait();
        slot.Pending = null;
        using Tensor part = slot.Output.Flat.narrow(0, 0, slot.Length);
        unit.Shard.AddGradient(part, slot.From);
    }

    /// <summary>
    /// The buffers of one reduce-scatter, and the range of a unit's shard that they hold; the unit is null if they are free.
    /// </summary>
    private sealed record Slot(UnitMemory Input, UnitMemory Output) : IDisposable
    {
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
