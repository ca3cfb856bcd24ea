using Skein.Collectives;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>The ids of a vocabulary that one rank has: a run of them, one longer on the first ranks where they do not divide.</summary>
internal readonly struct VocabularyShard(TensorCollectives collectives, long vocabulary)
{
    public long Start { get; } = EvenParts.Start(vocabulary, collectives.WorldSize, collectives.Rank);

    public long Length { get; } = EvenParts.Length(vocabulary, collectives.WorldSize, collectives.Rank);

    /// <summary>The ids counted from the first one here, 0 for those of other ranks, and which these are.</summary>
    /// <param name="ids">Ids in the whole vocabulary.</param>
    /// <param name="ignored">An id outside the vocabulary that is treated as 0.</param>
    /// <exception cref="ArgumentOutOfRangeException">An id is not in the vocabulary; the same on all ranks.</exception>
    public (Tensor Local, Tensor IsOnOtherRank) Locate(Tensor ids, long? ignored = null)
    {
        Tensor hostIds = PinnedMemory.PreferHost(ids);
        if (ignored is { } id) (ids, hostIds) = (ids.masked_fill(ids.eq(id), 0), hostIds.masked_fill(hostIds.eq(id), 0));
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
