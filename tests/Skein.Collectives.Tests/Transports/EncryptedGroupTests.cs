using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;
using Skein.Collectives.Membership;
using Skein.Collectives.Primitives;
using Skein.Collectives.Tests.Rendezvous;
using Skein.TestKit;

namespace Skein.Collectives.Tests.Transports;

public sealed class EncryptedGroupTests
{
    private static readonly ProcessGroupOptions Tcp = new() { Transport = TransportKind.Tcp, Timeout = TimeSpan.FromMinutes(2) };

    [Theory]
    [InlineData(AllReduceAlgorithm.Ring)]
    [InlineData(AllReduceAlgorithm.HalvingDoubling)]
    [InlineData(AllReduceAlgorithm.Tree)]
    [InlineData(AllReduceAlgorithm.Hierarchical)]
    [Trait("Tier", "Full")]
    public async Task All_reduce_gives_the_same_bits_with_and_without_encryption(AllReduceAlgorithm algorithm)
    {
        int[] counts = [0, 1, 1024, 4097, 16_384, 49_153, 900_001];
        await AssertSameBitsAsync(Tcp with { Algorithm = algorithm }, group => [.. counts.Select(count =>
        {
            float[] values = Values(group, count);
            group.AllReduce(values.AsSpan());
            return values;
        })]);
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public async Task Other_collectives_and_messages_give_the_same_bits_with_and_without_encryption(bool emulated)
    {
        const int Count = 90_003;
        NetworkEmulation? network = emulated ? new NetworkEmulation(1e9, TimeSpan.FromMilliseconds(1)) : null;
        await AssertSameBitsAsync(Tcp with { Emulation = network }, group =>
        {
            float[] own = Values(group, Count), broadcast = [.. own], gathered = new float[3 * Count], exchanged = new float[Count];
            float[] scattered = new float[Count / 3], large = new float[Count], small = new float[1];
            group.Broadcast(broadcast.AsSpan(), root: 1);
            group.AllGather<float>(own, gathered);
            group.AllToAll<float>(own, exchanged);
            group.ReduceScatter<float>(own, scattered);
            int next = (group.Rank + 1) % 3, previous = (group.Rank + 2) % 3;
            CollectiveHandle[] sends =
                [group.SendAsync<float>(own, next, tag: 1), group.SendAsync<float>(own.AsMemory(0, 1), next, tag: 2)];
            group.Recv<float>(small, previous, tag: 2);
            group.Recv<float>(large, previous, tag: 1);
            foreach (CollectiveHandle send in sends) send.Wait();
            group.Barrier();
            return [broadcast, gathered, exchanged, scattered, large, small];
        });
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    [Trait("Tier", "Full")]
    public async Task Altered_bytes_fail_the_call_with_the_name_of_the_sender(bool message)
    {
        ProcessGroup[] world = await ProcessGroup.CreateInProcessAsync(2, Tcp with { Encryption = true });
        RankAddress[] addresses = JobOf(world[1]).Addresses;
        await using var relay = new Relay(addresses[0].Port);
        addresses[0] = addresses[0] with { Port = relay.Port };

        // Rank 1 connects through the relay for the world's first message, or for a new group's collectives.
        ProcessGroup[] groups = message ? world : [.. (await Task.WhenAll(world.Select(static one => one.SplitAsync(0, one.Rank))))!];
        await OnThreadsAsync(groups, Transfer);
        relay.Tamper(static bytes => [.. bytes[..^1], (byte)(bytes[^1] ^ 1)]);
        Exception?[] errors = await OnThreadsAsync(groups, group => Record.Exception(() => Transfer(group)));
        MessageAssert.Names("rank 1…failed authentication…rank 0", Assert.IsType<PeerLostException>(errors[0]).Message);
        foreach (ProcessGroup[] layer in new[] { groups, world }.Distinct()) await DisposeAsync(layer);

        int Transfer(ProcessGroup group)
        {
            int[] value = [group.Rank];
            if (!message) group.AllReduce(value.AsSpan());
            else if (group.Rank == 1) group.Send<int>(value, 0);
            else group.Recv<int>(value, 1);
            return value[0];
        }
    }

    private static async Task AssertSameBitsAsync(ProcessGroupOptions options, Func<ProcessGroup, float[][]> body)
    {
        float[][] plain = await RunAsync(encrypts: false), encrypted = await RunAsync(encrypts: true);
        Assert.All(plain.Zip(encrypted), static pair => Assert.True(Bits(pair.First).SequenceEqual(Bits(pair.Second))));

        static ReadOnlySpan<byte> Bits(float[] values) => MemoryMarshal.AsBytes(values.AsSpan());

        async Task<float[][]> RunAsync(bool encrypts)
        {
            ProcessGroup[] groups = await ProcessGroup.CreateInProcessAsync(3, options with { Encryption = encrypts });
            float[][][] results = await OnThreadsAsync(groups, body);
            await DisposeAsync(groups);
            return [.. results.SelectMany(static rank => rank)];
        }
    }

    private static float[] Values(ProcessGroup group, int count)
    {
        var random = new Random(group.Rank);
        return [.. Enumerable.Range(0, count).Select(_ => random.NextSingle())];
    }

    private static Task<T[]> OnThreadsAsync<T>(ProcessGroup[] groups, Func<ProcessGroup, T> body) => Task.WhenAll(groups.Select(group =>
        Task.Factory.StartNew(() => body(group), CancellationToken.None, TaskCreationOptions.LongRunning, TaskScheduler.Default)));

    private static Task DisposeAsync(ProcessGroup[] groups) => Task.WhenAll(groups.Select(static group => group.DisposeAsync().AsTask()));

    [UnsafeAccessor(UnsafeAccessorKind.Field, Name = "communicator")]
    private static extern ref Communicator JobOf(ProcessGroup group);
}
