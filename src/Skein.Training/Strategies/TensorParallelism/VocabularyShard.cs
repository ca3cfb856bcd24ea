using Skein.Collectives.Primitives;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.TensorParallelism;

/// <summary>
/// The contiguous range of token ids that this tensor-parallel rank holds. If the ranks do not divide the vocabulary, the first ranks have
/// one more id.
/// </summary>
internal readonly struct VocabularyShard(TensorCollectives collectives, long vocabulary)
{
    public long Start { get; } = EvenParts.Start(vocabulary, collectives.WorldSize, collectives.Rank);

    public long Length { get; } = EvenParts.Length(vocabulary, collectives.WorldSize, collectives.Rank);

    /// <summary>Converts token ids into indices within this shard.</summary>
    /// <param name="ids">Ids in the full vocabulary.</param>
    /// <param name="ignored">An id outside the vocabulary that is treated as 0.</param>
    /// <returns>The local indices, which are 0 for the ids of other ranks, and the mask of those ids.</returns>
    /// <exception cref="ArgumentOutOfRangeException">An id is outside the vocabulary. All ranks throw this.</exception>
    public (Tensor Local, Tensor IsOnOtherRank) Locate(Tensor ids, long? ignored = null)
    {
        // The range check reads a CPU copy if there is one, so that it need not wait for the GPU.
        Tensor hostIds = PinnedMemory.PreferHost(ids);
        if (ignored is { } id)
        {
            ids = ids.masked_fill(ids.eq(id), 0);
            hostIds = hostIds.masked_fill(hostIds.eq(id), 0);
        }

        (long smallest, long largest) = ids.numel() == 0 ? (0, 0) : (hostIds.min().ToInt64(), hostIds.max().ToInt64());
        if (smallest < 0 || largest >= vocabulary)
        {
            throw new ArgumentOutOfRangeException(
                nameof(ids), smallest < 0 ? smallest : largest,
                $"a token id is outside the vocabulary of {vocabulary} tokens; ids must be from 0 to {vocabulary - 1}");
        }

        Tensor local = ids - Start;
        Tensor isOnOtherRank = local.lt(0).logical_or(local.ge(Length));
        return (local.masked_fill_(isOnOtherRank, 0), isOnOtherRank);
    }
}
