using System.Runtime.InteropServices;

namespace Skein.Workloads.Language.Corpus;

/// <summary>
/// Sends the samples of a divided corpus to the ranks that are about to train on them. A token costs 4 bytes an epoch, which is little
/// beside its computation, and every rank gets exactly its share of each batch, so its activations never outgrow their estimate.
/// </summary>
internal sealed class TokenExchange(TokenDataset data, ReadingGroup peers) : ISampleExchange<(Tensor Features, Tensor Labels)>
{
    private const long TokensPerRank = 1 << 20;

    public long Capacity { get; init; } = TokensPerRank * peers.Size / Math.Max(1, data.Split.Tokens / data.Count);

    public Dataset<(Tensor Features, Tensor Labels)> Fetch(long[] samples)
    {
        long[][] wanted = data.RowPartition!.GroupByOwner(samples);
        long[][] requests = peers.Exchange(wanted);
        int[][] replies = peers.Exchange(Array.ConvertAll(requests, request => Pack(data, request)));
        return Unpack(data, wanted, replies);
    }

    /// <summary>Returns a dataset of the samples that were wanted from each rank, given its result of <see cref="Pack"/>.</summary>
    public static TokenDataset Unpack(TokenDataset data, long[][] wanted, int[][] replies)
    {
        int[] values = [.. replies.SelectMany(static reply => reply)];
        Dictionary<long, TokenRange[]> index = Index(data, wanted.SelectMany(static ofRank => ofRank), values);
        return data.With(data.Split with { Corpus = new TokenArray(values), Division = null, RangesOf = sample => index[sample] });
    }

    /// <summary>Encodes each owned sample as its number of sequences, and then the length and the values of each.</summary>
    public static int[] Pack(TokenDataset data, long[] samples)
    {
        List<int> packed = [];
        foreach (long sample in samples)
        {
            TokenRange[] sequences = data.Split.RangesOf(sample);
            packed.Add(sequences.Length);
            foreach (TokenRange sequence in sequences)
            {
                packed.Add(sequence.Length);
                int start = packed.Count;
                CollectionsMarshal.SetCount(packed, start + sequence.Length + data.LabelValues);
                data.Split.Corpus.Read(sequence.Start, CollectionsMarshal.AsSpan(packed)[start..]);
            }
        }

        return [.. packed];
    }

    private static Dictionary<long, TokenRange[]> Index(TokenDataset data, IEnumerable<long> samples, int[] packed)
    {
        Dictionary<long, TokenRange[]> index = [];
        int at = 0;
        foreach (long sample in samples)
        {
            var sequences = new TokenRange[packed[at++]];
            foreach (ref TokenRange sequence in sequences.AsSpan())
            {
                int length = packed[at++];
                sequence = new(at, length);
                at += length + data.LabelValues;
            }

            index[sample] = sequences;
        }

        return index;
    }
}
