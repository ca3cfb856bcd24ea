using System.Diagnostics.CodeAnalysis;

namespace Skein.Collectives.Operations;

/// <summary>The collectives, as they are numbered on the wire, and the messages, which only a flight recorder numbers.</summary>
internal enum CollectiveCode : byte
{
    AllReduce = 1,
    ReduceScatter,
    AllGather,
    Broadcast,
    Reduce,
    Gather,
    Scatter,
    AllToAll,
    Barrier,
    Send,
    Recv,
}

/// <summary>
/// The properties of a call that all ranks must agree on. It goes ahead of the first bytes on every stream that the call uses.
/// So ranks which call different things find out instead of exchanging nonsense.
/// </summary>
/// <remarks>It is a header of 40 bytes on each stream, which the documented costs of collectives exclude.</remarks>
[StructLayout(LayoutKind.Sequential, Pack = 1)]
internal struct CallSignature : IEquatable<CallSignature>
{
    public static int Size => Unsafe.SizeOf<CallSignature>();

    private const uint MagicValue = 0x534B_4E31;

    public uint Magic;
    public uint Group;
    public long Sequence;
    public CollectiveCode Code;
    public ElementType Type;
    public ReduceOperation Operation;
    public AllReduceAlgorithm Algorithm;
    public int Root;
    public long Count;

    /// <summary>A hash of the counts per rank, for calls with variable sizes.</summary>
    public long Layout;

    public static CallSignature Of(uint group, long sequence, CollectiveCall call) => new()
    {
        Magic = MagicValue,
        Group = group,
        Sequence = sequence,
        Code = call.Code,
        Type = call.Type,
        Operation = call.Operation,
        Algorithm = call.Algorithm,
        // Such a call has no root. It must not match one whose ring was requested by name, which cuts the buffer differently.
        Root = call.UsesHostRing ? -1 : call.Root,
        Count = call.Count,
        Layout = call.Layout,
    };

    /// <summary>Describes a message for the flight recorder: its peer stands in the place of a root, its tag in that of counts.</summary>
    public static CallSignature OfMessage(CollectiveCode code, ElementType type, long count, int peer, int tag) =>
        new() { Magic = MagicValue, Code = code, Type = type, Count = count, Root = peer, Layout = tag };

    public readonly bool IsMessage => Code is CollectiveCode.Send or CollectiveCode.Recv;

    [UnscopedRef]
    public readonly ReadOnlySpan<byte> Bytes =>
        MemoryMarshal.AsBytes(new ReadOnlySpan<CallSignature>(in this));

    public readonly bool Equals(CallSignature other) => Bytes.SequenceEqual(other.Bytes);

    public override readonly bool Equals(object? obj) => obj is CallSignature other && Equals(other);

    public override readonly int GetHashCode() => HashCode.Combine(Group, Sequence, Code, Count);

    /// <summary>The call as a person would write it: <c>AllReduce #17 (float32 × 1,024, sum, ring)</c>.</summary>
    public override readonly string ToString()
    {
        if (Magic != MagicValue) return "an unrecognized collective (possibly from another version of Skein)";
        var culture = CultureInfo.InvariantCulture;
        string call = string.Create(culture, $"{Code} #{Sequence}");
        if (Code == CollectiveCode.Barrier) return call;
        string arguments = string.Create(culture, $"{Type.ToString().ToLowerInvariant()} × {Count:N0}");
        if (IsMessage)
        {
            string peer = Root < 0 ? "any rank" : string.Create(culture, $"rank {Root}");
            return string.Create(culture, $"{Code} {(Code == CollectiveCode.Send ? "to" : "from")} {peer} ({arguments}, tag {Layout})");
        }

        if (Code is CollectiveCode.AllReduce or CollectiveCode.ReduceScatter or CollectiveCode.Reduce)
        {
            arguments += ", " + Operation.ToString().ToLowerInvariant();
        }

        bool hasAlgorithm = Code is CollectiveCode.AllReduce || Algorithm != AllReduceAlgorithm.Auto;
        if (hasAlgorithm) arguments += ", " + (Enum.IsDefined(Algorithm) ? OptionNames.Of(Algorithm) : $"{Algorithm}");
        if (Code is CollectiveCode.Broadcast or CollectiveCode.Reduce or CollectiveCode.Gather or CollectiveCode.Scatter)
        {
            arguments += string.Create(culture, $", root {Root}");
        }

        if (Layout != 0) arguments += string.Create(culture, $", counts {Layout & 0xFFFF:x4}");
        return $"{call} ({arguments})";
    }
}
