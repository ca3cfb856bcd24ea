using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.TensorParallelism;

/// <summary>
/// Megatron-LM's vocabulary-parallel embedding, whose V rows are sharded over T ranks (Shoeybi et al. 2019, section 3). Each rank looks up
/// the ids in its shard and uses zeros for the others, and an all-reduce sums the results. It maps ids [batch, sequence] to
/// [batch, sequence, width].
/// </summary>
internal sealed class ParallelEmbedding : nn.Module<Tensor, Tensor>
{
    private readonly ParallelRegion region;
    private readonly VocabularyShard shard;
    private readonly Parameter weight;

    /// <param name="region">The communication among the tensor-parallel ranks.</param>
    /// <param name="weight">This rank's rows, [V / T, width].</param>
    /// <param name="vocabulary">The total number of rows, V.</param>
    internal ParallelEmbedding(ParallelRegion region, Parameter weight, long vocabulary)
        : base(nameof(ParallelEmbedding))
    {
        this.region = region;
        this.weight = weight;
        shard = new VocabularyShard(region.Collectives, vocabulary);
        RegisterComponents();
    }

    /// <inheritdoc/>
    public override Tensor forward(Tensor input)
    {
        using var scope = NewDisposeScope();
        (Tensor local, Tensor isOnOtherRank) = shard.Locate(input);
        Tensor rows = weight.index_select(0, local.flatten()).view([.. input.shape, weight.shape[1]]);
        return region.Exit(rows.masked_fill(isOnOtherRank.unsqueeze(-1), 0)).MoveToOuterDisposeScope();
    }
}
