using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Models;

/// <summary>Finds embeddings with <c>max_norm</c>. A lookup changes their rows, so ranks with other samples would drift apart.</summary>
internal static class RenormalizedTables
{
    // Above any useful max_norm, and within the range of float16.
    private const double LargeValue = 1e4;

    /// <exception cref="NotSupportedException">The model trains such a table; names it.</exception>
    public static void Refuse(nn.Module model)
    {
        foreach ((string name, nn.Module module) in ModuleTree.Named(model).Prepend(("", model)))
        {
            if (module is not (Embedding or EmbeddingBag) || !RenormalizesRows(module)) continue;
            throw new NotSupportedException(
                $"the embedding '{name}' has max_norm, so each rank would change other rows of its weight: remove max_norm and normalize "
                + "the vectors after the lookup, or use LocalSgd");
        }
    }

    // TorchSharp does not expose the option, so this looks up a large row.
    private static bool RenormalizesRows(nn.Module table)
    {
        using DisposeScope scope = NewDisposeScope();
        using var noGradient = no_grad();
        Parameter weight = table.parameters().First();
        // Deferred and sharded weights are placeholders, which are not contiguous.
        if (!weight.requires_grad || weight.numel() == 0 || !weight.is_contiguous()) return false;
        Tensor row = weight.detach()[0];
        Tensor original = row.clone();
        Tensor large = row.fill_(LargeValue).clone();
        Tensor ids = zeros([1, 1], int64, weight.device);
        _ = table is EmbeddingBag bag ? bag.forward(ids, null, null) : ((Embedding)table).forward(ids);
        bool hasChanged = !row.allclose(large);
        row.copy_(original);
        return hasChanged;
    }
}
