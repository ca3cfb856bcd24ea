using System.Numerics;
using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;
using Skein.Core.Numerics;

namespace Skein.Data.Storage;

/// <summary>
/// Stands for the name of a user, an item or a series, in every process. Among a billion names, the chance that two have the same 96 bits
/// is below one in 10¹¹.
/// </summary>
/// <param name="Hash">A hash on which the splits of stored runs depend.</param>
/// <param name="Check">An independent one.</param>
[StructLayout(LayoutKind.Sequential, Pack = sizeof(int))]
internal readonly record struct Identifier(ulong Hash, int Check) : IComparable<Identifier>
{
    /// <summary>Orders identifiers, and selects their owner. A sample of the lowest hashes is thus spread over all ranks.</summary>
    public ulong Place => BitOperations.RotateLeft(Hash, 32);

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public static Identifier Of(ReadOnlySpan<char> text)
    {
        // FNV-1a, and a hash that rotates and multiplies.
        (ulong hash, ulong check) = (0xCBF2_9CE4_8422_2325, 1);
        foreach (char letter in text)
        {
            hash = (hash ^ letter) * 0x0000_0100_0000_01B3;
            check = (BitOperations.RotateLeft(check, 29) + letter) * 0x9E37_79B9_7F4A_7C15;
        }

        return new(SplitMix64.Hash(hash), (int)(check >> 32));
    }

    public int CompareTo(Identifier other) => Hash == other.Hash ? Check.CompareTo(other.Check) : Place.CompareTo(other.Place);
}
