using Skein.Collectives;
using Skein.Collectives.Primitives;
using Skein.Data.Storage;
using Skein.TestKit;
using Skein.Training;
using Skein.Training.Data;
using Skein.Workloads.FineTuning;
using Skein.Workloads.Language;
using Skein.Workloads.Language.Corpus;
using Skein.Workloads.Recovery;
using Skein.Workloads.Tasks;
using static TorchSharp.torch;

namespace Skein.Workloads.Tests.Language;

/// <summary>Ranks that hold a range of a corpus, against ranks that hold all of it.</summary>
public sealed class TokenExchangeTests
{
    // An epoch's last batch leaves two ranks without a sample.
    private const int Samples = 91, Batch = 9, Stride = 16;

    [Theory]
    [InlineData("windows", true)]
    [InlineData("packed", true)]
    [InlineData("windows", false)]
    [Trait("Tier", "Full")]
    public void Each_rank_gets_the_batches_of_an_undivided_corpus(string kind, bool takesLocalSteps) =>
        Ranks.Run(3, TransportKind.InProcess, group =>
        {
            List<string> expected = Train(group, CreateDataset(kind, division: null), takesLocalSteps);
            List<string> actual = Train(group, CreateDataset(kind, new([0, 50, 50, Samples], group.Rank)), takesLocalSteps);
            Assert.Equal(expected, actual);
        });

    [Theory]
    [InlineData("windows")]
    [InlineData("packed")]
    public void Fetched_batches_are_those_of_an_undivided_corpus(string kind) => Ranks.Run(3, TransportKind.Tcp, group =>
        FetchedDatasetTests.AssertSameBatches(
            group, CreateDataset(kind, null), CreateDataset(kind, new([0, 50, 50, Samples], group.Rank))));

    private static TokenDataset CreateDataset(string kind, RowPartition? division)
    {
        var split = new CorpusSplit(new Positions(division?.RangeOf(division.Rank) ?? (0, Samples)), Samples, division, FindSequences)
        {
            IsLarge = true,
            Sequences = Samples,
            Tokens = 5 * Samples,
            Longest = 5,
            Checksum = 0,
        };
        return kind == "windows" ? new WindowDataset(split) : new SequenceDataset(split, fixedLength: null, isPacked: true);

        TokenRange[] FindSequences(long sample)
        {
            var first = new TokenRange(sample * Stride, 5);
            return kind == "packed" && sample % 2 == 0 ? [first, new(first.End + 1, 2 + (int)(sample % 7))] : [first];
        }
    }

    private static List<string> Train(ProcessGroup group, TokenDataset data, bool takesLocalSteps)
    {
        List<string> batches = [];
        using var model = nn.Linear(1, 1);
        using Strategy strategy = takesLocalSteps ? new LocalSgd(group) : new DataParallel(group);
        strategy.Choices.Replay([new(takesLocalSteps ? 5 : 0, "batch_shares", "1,5,3")]);
        ReadingGroup peers = SharedReading.Of(group);
        var trainer = new Trainer<(Tensor Features, Tensor Labels)>(model, static parameters => optim.SGD(parameters, 0.01), batch =>
        {
            batches.Add(string.Join(' ', batch.Features.data<long>().Concat(batch.Labels.data<long>())));
            return model.call(ones(1)).sum();
        })
        {
            Strategy = strategy,
            BatchSize = Batch,
            Mixing = data.RowPartition is null ? null : new() { Exchange = new TokenExchange(data, peers) { Capacity = 4 * Batch } },
        };
        trainer.Core.CallsCollectives = false;
        trainer.FitAsync(data, 2, CancellationToken.None).Block();
        return batches;
    }

    /// <summary>A corpus in which each token is its position, and only some samples can be read.</summary>
    private sealed class Positions(RowSpan held) : TokenSource
    {
        public override long Length => Samples * Stride;

        public override void Read(long start, Span<int> values)
        {
            Assert.True(held.Contains((int)start / Stride));
            for (int i = 0; i < values.Length; i++) values[i] = (int)start + i;
        }
    }
}
