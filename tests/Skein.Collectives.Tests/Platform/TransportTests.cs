using System.Net.Sockets;
using Skein.Core.Files;
using Skein.Core.Platform;

namespace Skein.Collectives.Tests.Platform;

[Trait("Kind", "System")]
public sealed class TransportTests
{
    [Theory]
    [InlineData(TransportKind.SharedMemory)]
    [InlineData(TransportKind.Tcp)]
    [Trait("Tier", "Full")]
    public async Task Ranks_add_up_more_than_their_buffers_hold(TransportKind transport)
    {
        const int Length = 3_000_000;
        var groups = await ProcessGroup.CreateInProcessAsync(3, new ProcessGroupOptions { Transport = transport });

        await Task.WhenAll(groups.Select(group => Task.Run(async () =>
        {
            await using (group)
            {
                int[] numbers = [.. Enumerable.Range(group.Rank, Length)];
                group.AllReduce<int>(numbers);
                Assert.True(numbers.SequenceEqual(Enumerable.Range(0, Length).Select(static index => (3 * index) + 3)));
            }
        })));
    }

    [Fact]
    public async Task A_sleeper_is_woken_through_another_mapping_of_its_segment()
    {
        using SharedSegment created = SystemMemory.Current.Create("test", 4096);
        using SharedSegment opened = SystemMemory.Current.Open(created.Location, 4096);
        Task sleeper = Task.Run(() => SleepWhileZero(created));

        SetAndWake(opened);

        await sleeper.WaitAsync(TimeSpan.FromSeconds(60));
    }

    [Fact]
    [Trait("Platform", "Linux")]
    public void A_descriptor_that_now_stands_for_another_file_is_not_mapped()
    {
        using var directory = new TemporaryDirectory("skein-segment-");
        using FileStream other = File.Open(directory.PathOf("other"), FileMode.Create, FileAccess.ReadWrite, FileShare.ReadWrite);
        string location = $"/proc/self/fd/{other.SafeFileHandle.DangerousGetHandle()}";

        Assert.Throws<IOException>(() => SystemMemory.Current.Open(location, 4096));

        Assert.Equal(0, other.Length);
    }

    [Fact]
    public void A_pair_of_sockets_carries_both_buffers_and_then_the_end()
    {
        SystemSockets sockets = SystemSockets.Current;
        (Socket writer, Socket reader) = sockets.CreatePair();
        using (reader)
        {
            reader.Blocking = false;
            byte[] header = new byte[1], payload = new byte[2];
            Assert.Equal(0, sockets.TryReceive(reader.Handle, header, payload));
            using (writer) Assert.Equal(3, sockets.TrySend(writer.Handle, [1, 2], [3]));

            Assert.Equal((3, -1), (Receive(), Receive()));
            Assert.Equal<byte>([1, 2, 3], [.. header, .. payload]);

            int Receive()
            {
                sockets.Wait([], [reader.Handle], 60_000);
                return sockets.TryReceive(reader.Handle, header, payload);
            }
        }
    }

    private static unsafe void SleepWhileZero(SharedSegment segment)
    {
        while (Volatile.Read(ref *(int*)segment.Address) == 0) SystemMemory.Current.Sleep((int*)segment.Address, 0, 600_000);
    }

    private static unsafe void SetAndWake(SharedSegment segment)
    {
        Interlocked.Exchange(ref *(int*)segment.Address, 1);
        SystemMemory.Current.Wake((int*)segment.Address, 1);
    }
}
