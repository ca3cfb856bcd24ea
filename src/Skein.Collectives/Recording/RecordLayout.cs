using System.Text.Json;

namespace Skein.Collectives.Recording;

/// <summary>The progress of a recorded call.</summary>
internal enum RecordState
{
    Running = 1,
    Done,
    Failed,
}

/// <summary>One call of a collective, or one message, as it lies in the file.</summary>
[StructLayout(LayoutKind.Sequential, Pack = 1)]
internal struct CallRecord
{
    /// <summary>The number of calls that the rank had begun with this one; 0 while the record is being written.</summary>
    public long Number;
    public CallSignature Signature;

    /// <summary>Nanoseconds since 1970.</summary>
    public long Began;
    public long Ended;

    /// <summary>The places of the names of its group and of the source file that made the call.</summary>
    public int Group;
    public int File;
    public int Line;
    public RecordState State;
}

/// <summary>The bytes that this rank has sent to another one over TCP.</summary>
[StructLayout(LayoutKind.Sequential, Pack = 1)]
internal struct LinkRecord
{
    /// <summary>The number of the other's process, and 1 more; 0 where there is none.</summary>
    public long Peer;
    public long Bytes;

    /// <summary>The time for which the system had something to send that the other was ready for.</summary>
    public long BusyNanoseconds;
}

/// <summary>The state of a rank, as it tells it itself.</summary>
[StructLayout(LayoutKind.Sequential, Pack = 1)]
internal struct RankRecord
{
    public long Calls;
    public long Messages;

    /// <summary>The number of calls that another process had begun, whose place this one has taken.</summary>
    public long Inherited;

    /// <summary>The time at which it last ran.</summary>
    public long Alive;

    /// <summary>The longest time in which none of its threads ran.</summary>
    public long PauseBegan;
    public long PauseEnded;

    /// <summary>The bytes of names so far.</summary>
    public int Names;

    /// <summary>The place of the words by which it left; 0 if it has said none.</summary>
    public int Ending;

    /// <summary>The number of times that the file was opened, by processes of its number and the generations of their jobs.</summary>
    public int Openings;
}

/// <summary>
/// The layout of a recorder's file: a description in JSON, from which any program can read the rest, what the rank tells of itself, names
/// (2 bytes of length and UTF-8, known by their offset), the last collectives in a ring, and the last messages in another.
/// </summary>
internal static class RecordLayout
{
    public const string Format = "skein-recorder";
    public const int Version = 2;
    public const int RankOffset = 4096;
    public const int NamesOffset = RankOffset + 256;
    public const int CallsOffset = 32 * 1024;
    public const int NamesBytes = CallsOffset - NamesOffset;

    /// <summary>The number of calls that are kept.</summary>
    public const int Capacity = 2048;

    /// <summary>The number of messages that are kept. Among the collectives, those of a pipeline would soon leave none of these.</summary>
    public const int MessageCapacity = 512;

    /// <summary>The number of other ranks of which is told what was sent to them.</summary>
    public const int Links = 64;

    private const string CallFields =
        "number:i64 magic:u32 group_id:u32 sequence:i64 collective:u8 type:u8 operation:u8 algorithm:u8 root:i32 count:i64 "
        + "layout:i64 began:i64 ended:i64 group:i32 file:i32 line:i32 state:i32";

    public static readonly int MessagesOffset = CallsOffset + (Capacity * Unsafe.SizeOf<CallRecord>());
    public static readonly int LinksOffset = MessagesOffset + (MessageCapacity * Unsafe.SizeOf<CallRecord>());
    public static readonly int Length = LinksOffset + (Links * Unsafe.SizeOf<LinkRecord>());

    /// <summary>Returns the description of a rank's file.</summary>
    public static byte[] Describe(int rank, int worldSize, string host, long started)
    {
        using var stream = new MemoryStream();
        using (var json = new Utf8JsonWriter(stream))
        {
            json.WriteStartObject();
            json.WriteString("format", Format);
            json.WriteNumber("version", Version);
            json.WriteNumber("rank", rank);
            json.WriteNumber("world_size", worldSize);
            json.WriteString("host", host);
            json.WriteNumber("process_id", Environment.ProcessId);
            json.WriteNumber("started", started);
            json.WriteString("times", "nanoseconds since 1970");
            WriteFields(json, "rank_record", RankOffset, Unsafe.SizeOf<RankRecord>(), 1,
                "calls:i64 messages:i64 inherited:i64 alive:i64 pause_began:i64 pause_ended:i64 names:i32 ending:i32 openings:i32");
            WriteFields(json, "names", NamesOffset, 1, NamesBytes, "length:u16 text:utf8");
            WriteFields(json, "calls", CallsOffset, Unsafe.SizeOf<CallRecord>(), Capacity, CallFields);
            WriteFields(json, "messages", MessagesOffset, Unsafe.SizeOf<CallRecord>(), MessageCapacity,
                CallFields.Replace("root", "peer", StringComparison.Ordinal).Replace("layout", "tag", StringComparison.Ordinal));
            WriteFields(json, "links", LinksOffset, Unsafe.SizeOf<LinkRecord>(), Links, "peer_and_1:i64 bytes:i64 busy_nanoseconds:i64");
            WriteNames<CollectiveCode>(json, "collectives");
            WriteNames<ElementType>(json, "types");
            WriteNames<ReduceOperation>(json, "operations");
            WriteNames<AllReduceAlgorithm>(json, "algorithms");
            WriteNames<RecordState>(json, "states");
            json.WriteEndObject();
        }

        stream.WriteByte((byte)'\n');
        return stream.Length <= RankOffset
            ? stream.ToArray()
            : throw new InvalidOperationException($"the recorder's description takes {stream.Length} bytes");
    }

    /// <summary>Returns the name at an offset; empty where there is none.</summary>
    public static string NameAt(ReadOnlySpan<byte> file, int offset, int maxBytes = NamesBytes)
    {
        if (offset <= 0 || offset > NamesBytes - sizeof(ushort)) return "";
        ReadOnlySpan<byte> name = file.Slice(NamesOffset + offset, NamesBytes - offset);
        int length = Math.Min(MemoryMarshal.Read<ushort>(name), maxBytes);
        return Encoding.UTF8.GetString(name.Slice(sizeof(ushort), Math.Min(length, name.Length - sizeof(ushort))));
    }

    private static void WriteFields(Utf8JsonWriter json, string name, int offset, int bytes, int count, string fields)
    {
        json.WriteStartObject(name);
        json.WriteNumber("offset", offset);
        json.WriteNumber("bytes", bytes);
        json.WriteNumber("count", count);
        json.WriteString("fields", fields);
        json.WriteEndObject();
    }

    private static void WriteNames<T>(Utf8JsonWriter json, string name) where T : struct, Enum
    {
        json.WriteStartObject(name);
        foreach (T value in Enum.GetValues<T>()) json.WriteString(value.ToString("D"), value.ToString());
        json.WriteEndObject();
    }
}
