using System.Text;
using Skein.Core.Numerics;

namespace Skein.ParameterServer;

/// <summary>Hashes that are the same in every process and version, as processes place data by them. Thread-safe.</summary>
internal static class StableHash
{
    /// <summary>FNV-1a (Fowler, Noll and Vo) of the UTF-8 text, mixed, so that names that differ in their end differ in all bits.</summary>
    public static ulong Of(string text)
    {
        ulong hash = 0xCBF2_9CE4_8422_2325;
        foreach (byte value in Encoding.UTF8.GetBytes(text)) hash = (hash ^ value) * 0x100_0000_01B3;
        return Mix(hash);
    }

    /// <summary>SplitMix64 (Steele et al. 2014): a bijection after which neighbours are far apart.</summary>
    public static ulong Mix(ulong value) => SplitMix64.Hash(value);
}
