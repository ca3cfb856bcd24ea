using System.Text;

namespace Skein.Workloads.Blending;

/// <summary>The state of a <see cref="BlendLearner"/>. A member is the result of <see cref="BlendFiles.Pack"/>.</summary>
/// <remarks>
/// A checkpoint holds at most 2 GiB, and a resumed run retrains the candidates that did not fit. A linear model with over 2 GB of
/// parameters is left out of the blend.
/// </remarks>
/// <param name="Checksum">That of the training rows.</param>
/// <param name="Splits">The number of each candidate's members.</param>
/// <param name="Steps">The members of the candidates so far.</param>
/// <param name="EarlyFits">The members of later candidates that are already fitted, by the names of their fits.</param>
internal sealed record BlendState(
    uint Checksum, int Splits, IReadOnlyList<byte[][]> Steps, IReadOnlyList<(string Name, byte[] Member)> EarlyFits)
{
    // Takes the place of a member's length, before the name and the member of an early fit.
    private const int EarlyFit = -1;

    // A name's length takes one byte.
    private const int HeaderBytes = sizeof(uint) + sizeof(int), EarlyFitBytes = (2 * sizeof(int)) + 1;

    /// <exception cref="InvalidDataException">The state is damaged.</exception>
    public static BlendState Unpack(byte[] saved)
    {
        using var reader = new BinaryReader(new MemoryStream(saved));
        try
        {
            uint checksum = reader.ReadUInt32();
            int splits = reader.ReadInt32();
            List<byte[]> members = [];
            List<(string, byte[])> earlyFits = [];
            while (reader.BaseStream.Position < saved.Length)
            {
                int length = reader.ReadInt32();
                if (length == EarlyFit) earlyFits.Add((reader.ReadString(), ReadBytes(reader, reader.ReadInt32())));
                else members.Add(ReadBytes(reader, length));
            }

            if (splits < 1 || members.Count % splits != 0) throw new EndOfStreamException();
            return new(checksum, splits, [.. members.Chunk(splits)], earlyFits);
        }
        catch (Exception error) when (error is IOException or FormatException)
        {
            throw new InvalidDataException("the checkpoint is damaged or belongs to another model: its members are incomplete", error);
        }
    }

    /// <summary>Reads bytes whose number is not trusted.</summary>
    /// <exception cref="EndOfStreamException">The stream has fewer.</exception>
    public static byte[] ReadBytes(BinaryReader reader, int length)
    {
        long left = reader.BaseStream.Length - reader.BaseStream.Position;
        return (uint)length <= left ? reader.ReadBytes(length) : throw new EndOfStreamException();
    }

    /// <summary>Returns at most <paramref name="limit"/> bytes. A resumed run fits again the members for which there is no room.</summary>
    public byte[] Pack(long limit)
    {
        long size = HeaderBytes;
        byte[][][] steps = [.. Steps.TakeWhile(step => TryReserve(step.Sum(static member => (long)sizeof(int) + member.Length)))];
        (string Name, byte[] Member)[] earlyFits =
            [.. EarlyFits.Where(fit => TryReserve((long)EarlyFitBytes + Encoding.UTF8.GetByteCount(fit.Name) + fit.Member.Length))];

        var packed = new byte[size];
        using var writer = new BinaryWriter(new MemoryStream(packed));
        writer.Write(Checksum);
        writer.Write(Splits);
        foreach (byte[] member in steps.SelectMany(static step => step)) WriteMember(member);
        foreach ((string name, byte[] member) in earlyFits)
        {
            writer.Write(EarlyFit);
            writer.Write(name);
            WriteMember(member);
        }

        return packed;

        bool TryReserve(long bytes)
        {
            if (size + bytes > limit) return false;
            size += bytes;
            return true;
        }

        void WriteMember(byte[] member)
        {
            writer.Write(member.Length);
            writer.Write(member);
        }
    }
}
