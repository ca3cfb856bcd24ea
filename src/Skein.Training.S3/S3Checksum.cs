using System.Diagnostics.CodeAnalysis;
using System.Security.Cryptography;
using Amazon.S3;

namespace Skein.Training.S3;

/// <summary>
/// Chooses the checksum of an upload. <c>Content-MD5</c> satisfies Object Lock, and unlike Amazon's newer checksums, every S3-compatible
/// service accepts it. Only directory buckets do not; they get a CRC-32, which the SDK computes.
/// </summary>
internal static class S3Checksum
{
    /// <summary>Returns the value of <c>Content-MD5</c>; null for a directory bucket.</summary>
    [SuppressMessage("Security", "CA5351", Justification = "The protocol prescribes MD5, to detect accidental damage.")]
    public static string? Digest(string bucket, byte[] content) =>
        IsDirectoryBucket(bucket) ? null : Convert.ToBase64String(MD5.HashData(content));

    /// <summary>Returns the algorithm for a directory bucket; null for any other.</summary>
    public static ChecksumAlgorithm? Algorithm(string bucket) => IsDirectoryBucket(bucket) ? ChecksumAlgorithm.CRC32 : null;

    private static bool IsDirectoryBucket(string bucket) => bucket.EndsWith("--x-s3", StringComparison.Ordinal);
}
