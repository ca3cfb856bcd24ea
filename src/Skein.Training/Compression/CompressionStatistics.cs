namespace Skein.Training.Compression;

/// <summary>Cumulative statistics of gradient compression on one rank.</summary>
/// <remarks>
/// A relative error near 1 is normal for strong methods. With the Muon optimizer, the bytes include the orthogonalized updates that the
/// ranks send each other over a network.
/// </remarks>
/// <param name="BytesSent">The bytes this rank has sent to average gradients, counted as for ring and pairwise exchanges.</param>
/// <param name="UncompressedBytes">The bytes that a ring all-reduce of the same gradients in float32 would have sent.</param>
/// <param name="ComputeTime">Time spent compressing and decompressing.</param>
/// <param name="RelativeError">The mean ratio of the L2 norm of the compression error to that of the uncompressed vector.</param>
internal readonly record struct CompressionStatistics(long BytesSent, long UncompressedBytes, TimeSpan ComputeTime, double RelativeError)
{
    /// <summary>The compression ratio: uncompressed bytes divided by bytes sent, or 1 if nothing was sent.</summary>
    public double Ratio => BytesSent > 0 ? (double)UncompressedBytes / BytesSent : 1;
}
