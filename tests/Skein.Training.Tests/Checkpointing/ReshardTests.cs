using FsCheck;
using FsCheck.Fluent;
using Skein.Training.Checkpointing;
using Skein.Training.State;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Parts of tensors on some ranks become parts on others, against LibTorch's own narrowing of the whole.</summary>
public sealed class ReshardTests
{
    private static readonly string[] Ways = ["whole", "first", "last", "grid", "flat", "flat part"];

    private static readonly Gen<Case> Cases =
        from shape in Gen.Choose(0, 5).Select(static length => (long)length).ListOf().Where(static list => list.Count <= 4)
        from before in Gen.Choose(1, 6)
        from after in Gen.Choose(1, 6)
        from saved in Gen.Elements(Ways)
        from wanted in Gen.Elements(Ways)
        select new Case([.. shape], before, after, saved, wanted);

    private sealed record Case(long[] Shape, int Before, int After, string Saved, string Wanted)
    {
        public override string ToString() => $"[{string.Join(", ", Shape)}] from {Before} ranks by {Saved} to {After} by {Wanted}";
    }

    [Fact]
    public void Every_division_becomes_every_other_to_the_bit() => Prop.ForAll(Cases.ToArbitrary(), static sample =>
    {
        using DisposeScope scope = NewDisposeScope();
        Tensor whole = arange(sample.Shape.Aggregate(1L, static (product, length) => product * length)).reshape(sample.Shape);
        SavedPart[] parts =
            [.. Divide(sample.Saved, whole, sample.Before).Select(static part => new PartInMemory(Part(part.Slice, part.Value)))];
        foreach ((TensorSlice slice, Tensor expected) in Divide(sample.Wanted, whole, sample.After))
        {
            StateTensor target = Part(slice, full_like(expected, -1));
            Assert.True(Reshard.Fill(target, parts));
            Assert.Equal(expected.flatten().data<long>().ToArray(), target.Value.flatten().data<long>().ToArray());
        }
    }).QuickCheckThrowOnFailure();

    [Fact]
    public void A_part_of_any_division_is_boxes_one_after_the_other() => Prop.ForAll(Cases.ToArbitrary(), static sample =>
    {
        using DisposeScope scope = NewDisposeScope();
        Tensor whole = arange(sample.Shape.Aggregate(1L, static (product, length) => product * length)).reshape(sample.Shape);
        foreach ((TensorSlice slice, Tensor expected) in Divide(sample.Saved, whole, sample.Before))
        {
            long[] boxes =
            [
                .. slice.Boxes().SelectMany(box =>
                {
                    Tensor part = whole;
                    for (int dimension = 0; dimension < sample.Shape.Length; dimension++)
                    {
                        part = part.narrow(dimension, box.Starts[dimension], box.Lengths[dimension]);
                    }

                    return part.numel() == 0 ? [] : part.contiguous().data<long>().ToArray();
                }),
            ];
            Assert.Equal(expected.numel() == 0 ? [] : expected.flatten().data<long>().ToArray(), boxes);
            Assert.True(slice.Boxes().Count() < 2 * Math.Max(1, sample.Shape.Length));
        }
    }).QuickCheckThrowOnFailure();

    [Fact]
    public void A_slice_of_a_part_is_a_slice_of_the_whole()
    {
        using DisposeScope scope = NewDisposeScope();
        Tensor whole = arange(4 * 6).reshape(4, 6);
        TensorSlice slice = TensorSlice.Whole([4, 2]).Range(3, 4).Within(TensorSlice.Whole([4, 6]).Along(1, 2, 2));
        StateTensor target = Part(slice, zeros(4, int64));
        Assert.True(Reshard.Fill(target, [new PartInMemory(Part(TensorSlice.Whole([4, 6]), whole))]));
        Assert.Equal(whole.narrow(1, 2, 2).reshape(8).narrow(0, 3, 4).data<long>().ToArray(), target.Value.data<long>().ToArray());
    }

    [Fact]
    public void What_no_rank_saved_is_an_error_that_says_how_much()
    {
        using DisposeScope scope = NewDisposeScope();
        TensorSlice whole = TensorSlice.Whole([4, 3]);
        StateTensor part = Part(whole.Along(0, 1, 2), zeros([2, 3], int64));
        var error = Assert.Throws<InvalidDataException>(() => Reshard.Fill(Part(whole, zeros([4, 3], int64)), [new PartInMemory(part)]));
        Assert.Equal("6 elements of 'model.weight' were saved by no rank: restore from all ranks' states", error.Message);
    }

    [Fact]
    public void Another_shape_is_an_error_that_names_both()
    {
        using DisposeScope scope = NewDisposeScope();
        var error = Assert.Throws<InvalidDataException>(() =>
            Reshard.Fill(Part(TensorSlice.Whole([4]), zeros(4)), [new PartInMemory(Part(TensorSlice.Whole([2, 2]), zeros(2, 2)))]));
        TestKit.MessageAssert.Names("'model.weight'…[2, 2]…[4]", error.Message);
    }

    // Ranks' own values 1, 3 and 8.
    [Theory]
    [InlineData(StateRule.Averaged, 3, 1, 3f)]
    [InlineData(StateRule.Averaged, 2, 1, 4f)]
    [InlineData(StateRule.Averaged, 5, 4, 4f)]
    [InlineData(StateRule.PerRank, 2, 1, 3f)]
    [InlineData(StateRule.PerRank, 5, 4, 1f)]
    [InlineData(StateRule.Dropped, 3, 2, 8f)]
    [InlineData(StateRule.Dropped, 2, 1, -1f)]
    public void The_rule_says_what_other_ranks_take(StateRule rule, int ranks, int rank, float expected)
    {
        using DisposeScope scope = NewDisposeScope();
        float[] values = [1, 3, 8];
        SavedPart[] parts = [.. values.Select((value, index) => new PartInMemory(Own(value, index, values.Length)))];
        StateTensor target = Own(-1, rank, ranks);
        Assert.Equal(expected >= 0, Reshard.Fill(target, parts));
        Assert.Equal(expected, target.Value.item<float>());

        StateTensor Own(float value, int index, int count) =>
            new("residual", "weight", tensor([value]), new Placement(TensorSlice.Whole([1]), rule, index, count));
    }

    private static StateTensor Part(TensorSlice slice, Tensor value) => new("model", "weight", value, new Placement(slice));

    private static IEnumerable<(TensorSlice Slice, Tensor Value)> Divide(string way, Tensor whole, int ranks)
    {
        TensorSlice all = TensorSlice.Whole(whole.shape);
        int dimensions = (int)whole.dim();
        for (int rank = 0; rank < ranks; rank++)
        {
            yield return way switch
            {
                "flat" => Flat(all, whole, ranks, rank),
                "first" when dimensions > 0 => Along(all, whole, 0, ranks, rank),
                "last" when dimensions > 0 => Along(all, whole, dimensions - 1, ranks, rank),
                "grid" when dimensions > 1 && ranks % 2 == 0 => Grid(rank),
                "flat part" when dimensions > 1 && ranks % 2 == 0 => FlatPart(rank),
                _ => (all, whole),
            };
        }

        (TensorSlice, Tensor) Grid(int rank)
        {
            (TensorSlice slice, Tensor value) = Along(all, whole, 1, 2, rank % 2);
            return Along(slice, value, 0, ranks / 2, rank / 2);
        }

        (TensorSlice, Tensor) FlatPart(int rank)
        {
            (TensorSlice slice, Tensor value) = Along(all, whole, 1, 2, rank % 2);
            return Flat(slice, value, ranks / 2, rank / 2);
        }
    }

    private static (TensorSlice, Tensor) Along(TensorSlice box, Tensor value, int dimension, int ranks, int rank)
    {
        long length = value.shape[dimension], start = rank * length / ranks, end = (rank + 1) * length / ranks;
        return (box.Along(dimension, start, end - start), value.narrow(dimension, start, end - start));
    }

    private static (TensorSlice, Tensor) Flat(TensorSlice box, Tensor value, int ranks, int rank)
    {
        long length = value.numel(), start = rank * length / ranks, end = (rank + 1) * length / ranks;
        return (box.Range(start, end - start), value.flatten().narrow(0, start, end - start));
    }
}
