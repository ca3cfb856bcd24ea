namespace Skein;

/// <summary>The conversions that .NET 9 added.</summary>
internal static class NewerConversions
{
    extension(Convert)
    {
        public static string ToHexStringLower(ReadOnlySpan<byte> bytes) => Convert.ToHexString(bytes).ToLowerInvariant();
    }

    extension(TimeSpan)
    {
        public static TimeSpan FromSeconds(long seconds, long microseconds) =>
            new((seconds * TimeSpan.TicksPerSecond) + (microseconds * TimeSpan.TicksPerMicrosecond));
    }
}
