using Skein.Core.Runs;

namespace Skein.Hosting.Tests.Observability;

public sealed class RecordStreamTests
{
    private readonly List<Exception> warnings = [];

    [Fact]
    public void A_disk_that_is_full_for_a_while_costs_one_warning_and_no_record()
    {
        using var disk = new SmallDisk { Room = 6 };
        using var records = new RecordStream(() => disk, warnings.Add);
        records.Write("one\n"u8);
        records.Write("two\n"u8);
        records.Write("three\n"u8);
        Assert.Equal("one\n"u8, disk.ToArray());

        disk.Room = 100;
        records.Write("four\n"u8);
        Assert.Equal("one\ntwo\nthree\nfour\n"u8, disk.ToArray());
        Assert.Single(warnings);
    }

    [Fact]
    public void A_file_that_cannot_be_opened_for_long_holds_bounded_memory_and_then_continues()
    {
        using var disk = new MemoryStream();
        bool isWritable = false;
        using var records = new RecordStream(() => isWritable ? disk : throw new UnauthorizedAccessException(), warnings.Add);
        for (int record = 0; record < 5; record++) records.Write(new byte[RecordStream.MaxWaitingBytes / 2]);
        isWritable = true;
        records.Write("\n"u8);
        Assert.Equal(RecordStream.MaxWaitingBytes + 1, disk.Length);
    }

    private sealed class SmallDisk : MemoryStream
    {
        public int Room { get; set; }

        public override void Write(ReadOnlySpan<byte> buffer)
        {
            int fitting = (int)Math.Min(buffer.Length, Room - Position);
            base.Write(buffer[..fitting]);
            if (fitting < buffer.Length) throw new IOException("No space left on device");
        }
    }
}
