using System.Numerics;
using System.Runtime.Intrinsics;
using System.Runtime.Intrinsics.Arm;
using System.Runtime.Intrinsics.X86;

namespace Skein;

/// <summary>The vector operations that .NET 9 and 10 added, with the same results for the values that Skein passes.</summary>
internal static class NewerVectors
{
    extension(Vector)
    {
        public static Vector<T> Create<T>(T value) => new(value);

        public static Vector<ulong> CreateSequence(ulong start, ulong step)
        {
            Span<ulong> lanes = stackalloc ulong[Vector<ulong>.Count];
            for (int i = 0; i < lanes.Length; i++) lanes[i] = unchecked(start + ((ulong)i * step));
            return new(lanes);
        }
    }

    extension(Vector128)
    {
        public static Vector128<byte> ShuffleNative(Vector128<byte> values, Vector128<byte> indices) =>
            Ssse3.IsSupported ? Ssse3.Shuffle(values, indices)
            : AdvSimd.Arm64.IsSupported ? AdvSimd.Arm64.VectorTableLookup(values, indices)
            : Vector128.Shuffle(values, indices);
    }

    extension(Vector128<sbyte>)
    {
        public static Vector128<sbyte> Indices => Vector128.Create((sbyte)0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15);
    }

    extension(Vector512)
    {
        public static Vector512<int> Clamp(Vector512<int> values, Vector512<int> least, Vector512<int> most) =>
            Vector512.Min(Vector512.Max(values, least), most);

        public static Vector512<int> ConvertToInt32Native(Vector512<float> values) => Vector512.ConvertToInt32(values);

        public static Vector512<float> Round(Vector512<float> values)
        {
            Span<float> lanes = stackalloc float[Vector512<float>.Count];
            for (int i = 0; i < lanes.Length; i++) lanes[i] = MathF.Round(values[i]);
            return Vector512.Create<float>(lanes);
        }

        public static Vector512<float> FusedMultiplyAdd(Vector512<float> left, Vector512<float> right, Vector512<float> addend)
        {
            Span<float> lanes = stackalloc float[Vector512<float>.Count];
            for (int i = 0; i < lanes.Length; i++) lanes[i] = MathF.FusedMultiplyAdd(left[i], right[i], addend[i]);
            return Vector512.Create<float>(lanes);
        }
    }
}
