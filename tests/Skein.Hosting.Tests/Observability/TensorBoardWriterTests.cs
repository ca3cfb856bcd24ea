using System.Buffers.Binary;
using System.Text;
using Skein.Core.Runs;

namespace Skein.Hosting.Tests;

/// <summary>Event files as a decoder reads them that knows only what is published: records, checksums, and numbers of fields.</summary>
public sealed class TensorBoardWriterTests : IDisposable
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-events-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Fact]
    [Trait("Tier", "Full")]
    public async Task An_event_comes_into_the_file_though_none_follows()
    {
        using var writer = new TensorBoardWriter(directory);
        writer.AddScalars(3, ("loss", 0.5));
        string path = Assert.Single(Directory.GetFiles(directory));
        using var limit = new CancellationTokenSource(TimeSpan.FromMinutes(1));
        while (new FileInfo(path).Length == 0) await Task.Delay(50, limit.Token);
    }

    [Fact]
    public void What_was_added_is_read_back()
    {
        using (var writer = new TensorBoardWriter(directory))
        {
            writer.AddScalars(3, ("loss", 0.5), ("test/accuracy", 0.25));
            writer.AddText(5, "command", "skein train");
            writer.AddHyperparameters([new("model", "mlp"), new("seed", 7L), new("missing", null)]);
        }

        Message[] events = [.. Records(File.ReadAllBytes(Assert.Single(Directory.GetFiles(directory, "events.out.tfevents.*"))))];
        Assert.Equal(4, events.Length);
        Assert.Equal("brain.Event:2", events[0].Text(3));
        Assert.InRange(events[1].Double(1), DateTimeOffset.UtcNow.ToUnixTimeSeconds() - 60, DateTimeOffset.UtcNow.ToUnixTimeSeconds() + 1);
        Assert.Equal([3, 5, 0], events.Skip(1).Select(static one => one.Number(2)));

        Message[] scalars = events[1].Inner(5).All(1);
        Assert.Equal([("loss", 0.5f), ("test/accuracy", 0.25f)], scalars.Select(static value => (value.Text(1), value.Float(2))));

        Message text = events[2].Inner(5).Inner(1);
        Assert.Equal(("text", 7, "skein train"), (text.Inner(9).Inner(1).Text(1), text.Inner(8).Number(1), text.Inner(8).Text(8)));

        Message plugin = events[3].Inner(5).Inner(1).Inner(9).Inner(1);
        Assert.Equal("hparams", plugin.Text(1));
        Message[] settings = plugin.Inner(2).Inner(3).All(1);
        Assert.Equal(["model", "seed"], settings.Select(static setting => setting.Text(1)).Order());
        Assert.Equal(7, settings.Single(static setting => setting.Text(1) == "seed").Inner(2).Double(2));
    }

    [Fact]
    public void Run_folders_cannot_be_URLs()
    {
        Assert.Throws<ArgumentException>(static () => new TensorBoardWriter("gs://bucket/run"));
        Assert.Throws<ArgumentException>(static () => RunDirectoryLock.Take("gs://bucket/run"));
        Assert.False(Directory.Exists("gs:"));
    }

    [Fact]
    public void The_checksum_of_the_decoder_is_the_published_one() => Assert.Equal(0xE3069283, Crc32C("123456789"u8));

    private static IEnumerable<Message> Records(byte[] file)
    {
        for (int at = 0; at < file.Length;)
        {
            int length = (int)BinaryPrimitives.ReadInt64LittleEndian(file.AsSpan(at));
            Assert.Equal(Masked(file.AsSpan(at, 8)), BinaryPrimitives.ReadUInt32LittleEndian(file.AsSpan(at + 8)));
            Assert.Equal(Masked(file.AsSpan(at + 12, length)), BinaryPrimitives.ReadUInt32LittleEndian(file.AsSpan(at + 12 + length)));
            yield return new Message(file[(at + 12)..(at + 12 + length)]);
            at += 16 + length;
        }
    }

    private static uint Masked(ReadOnlySpan<byte> bytes)
    {
        uint sum = Crc32C(bytes);
        return unchecked(((sum >> 15) | (sum << 17)) + 0xa282ead8u);
    }

    // Bit by bit, as the polynomial is defined.
    private static uint Crc32C(ReadOnlySpan<byte> bytes)
    {
        uint sum = ~0u;
        foreach (byte one in bytes)
        {
            sum ^= one;
            for (int bit = 0; bit < 8; bit++) sum = (sum >> 1) ^ ((sum & 1) * 0x82F63B78u);
        }

        return ~sum;
    }

    /// <summary>The fields of a protocol-buffer message, by number.</summary>
    private sealed class Message
    {
        private readonly List<(int Field, byte[] Value)> fields = [];

        public Message(byte[] bytes)
        {
            for (int at = 0; at < bytes.Length;)
            {
                int key = (int)Varint(bytes, ref at);
                int length = (key & 7) switch
                {
                    1 => 8,
                    5 => 4,
                    2 => (int)Varint(bytes, ref at),
                    _ => 0,
                };
                byte[] value = (key & 7) == 0 ? BitConverter.GetBytes(Varint(bytes, ref at)) : bytes[at..(at + length)];
                at += length;
                fields.Add((key >> 3, value));
            }
        }

        public byte[] Bytes(int field) => fields.Single(one => one.Field == field).Value;

        public string Text(int field) => Encoding.UTF8.GetString(Bytes(field));

        public long Number(int field) =>
            fields.Where(one => one.Field == field).Select(static one => BitConverter.ToInt64(one.Value)).SingleOrDefault();

        public float Float(int field) => BitConverter.ToSingle(Bytes(field));

        public double Double(int field) => BitConverter.ToDouble(Bytes(field));

        public Message Inner(int field) => new(Bytes(field));

        public Message[] All(int field) => [.. fields.Where(one => one.Field == field).Select(static one => new Message(one.Value))];

        private static long Varint(byte[] bytes, ref int at)
        {
            long value = 0;
            for (int shift = 0; ; shift += 7)
            {
                byte next = bytes[at++];
                value |= (long)(next & 127) << shift;
                if (next < 128) return value;
            }
        }
    }
}
