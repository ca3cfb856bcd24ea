using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.DataParallelism;

/// <summary>
/// Averages the sparse gradients of a model's embedding tables, which are in no bucket. The ranks all-gather their used rows, so memory and
/// traffic grow with the batch, not with the table. All ranks build the same gradient from the same rows, and stay bitwise equal.
/// </summary>
internal sealed class SparseTables
{
    // Sent in place of a number of rows.
    private const long NoGradient = -1, DenseGradient = -2;

    private readonly Parameter[] tables;

    /// <summary>Finds the trained tables of a model on the CPU.</summary>
    public SparseTables(nn.Module model)
    {
        IEnumerable<nn.Module> layers = ModuleTree.All(model).Select(ModuleTree.Unwrap);
        Tensor[] weights = [.. layers.Where(HasSparseGradient).SelectMany(static module => module.parameters())];
        tables = [.. ModelParameters.Trainable(model).Where(parameter => weights.Contains(parameter, ModelParameters.Identity))];
    }

    public bool Contains(Tensor parameter) => tables.Contains(parameter, ModelParameters.Identity);

    /// <summary>Replaces the tables' gradients by their means over the ranks. Collective.</summary>
    public void Average(ProcessGroup group)
    {
        if (tables.Length == 0) return;
        using DisposeScope scope = NewDisposeScope();
        Tensor?[] gradients = Array.ConvertAll(tables, static table => Coalesce(table.grad));
        var counts = new long[group.WorldSize * tables.Length];   // [ranks, tables]
        group.AllGather(Array.ConvertAll(gradients, CountRows), counts.AsSpan());
        foreach ((int index, Parameter table) in tables.Index())
        {
            long[] rowCounts = [.. counts.Chunk(tables.Length).Select(rank => rank[index])];
            if (rowCounts.All(static count => count == NoGradient)) continue;
            // A table that is also used as a matrix, such as a tied output layer, has a dense gradient.
            table.grad = rowCounts.Contains(DenseGradient)
                ? AverageDense(group, table, gradients[index])
                : AverageRows(group, table, gradients[index], Array.ConvertAll(rowCounts, static count => Math.Max(count, 0)));
        }
    }

    private static long CountRows(Tensor? gradient) => gradient switch
    {
        null => NoGradient,
        { is_sparse: true } => gradient.SparseValues.shape[0],
        _ => DenseGradient,
    };

    // Sums the rows with equal indices, like PyTorch's coalesce(), which TorchSharp lacks.
    private static Tensor? Coalesce(Tensor? gradient)
    {
        if (gradient is not { is_sparse: true }) return gradient;
        // The values of a gradient without rows have another number of dimensions.
        Tensor values = gradient.SparseValues.reshape(gradient.SparseIndices.shape[1], gradient.shape[1]);
        (Tensor ids, Tensor? inverse, _) = gradient.SparseIndices[0].unique(return_inverse: true);
        Tensor rows = zeros([ids.shape[0], gradient.shape[1]], gradient.dtype).index_add_(0, inverse!, values, 1);
        return sparse_coo_tensor(ids.unsqueeze(0), rows, gradient.shape, gradient.dtype);
    }

    private static Tensor AverageDense(ProcessGroup group, Parameter table, Tensor? gradient)
    {
        Tensor dense = gradient is { is_sparse: true } ? gradient.to_dense() : gradient ?? zeros(table.shape, table.dtype);
        group.AllReduce(dense, ReduceOperation.Average);
        return dense;
    }

    private static Tensor AverageRows(ProcessGroup group, Parameter table, Tensor? gradient, long[] counts)
    {
        Tensor ids = UnevenRows.Gather(group, gradient?.SparseIndices[0] ?? empty(0, int64), counts);
        Tensor rows = UnevenRows.Gather(group, gradient?.SparseValues ?? empty([0, table.shape[1]], table.dtype), counts);
        return sparse_coo_tensor(ids.unsqueeze(0), rows.div_(group.WorldSize), table.shape, table.dtype);
    }

    // TorchSharp does not expose a table's "sparse" option, so this looks at the gradient of one row.
    private static bool HasSparseGradient(nn.Module module)
    {
        if (module is not (Embedding or EmbeddingBag)) return false;
        using DisposeScope scope = NewDisposeScope();
        Parameter weight = module.parameters().First();
        if (!weight.requires_grad || weight.numel() == 0) return false;
        // With max_norm, a lookup changes the row.
        Tensor firstRow = weight.detach()[0];
        Tensor before = firstRow.clone();
        using var graph = enable_grad();
        Tensor ids = zeros([1, 1], int64);
        Tensor output = module is EmbeddingBag bag ? bag.forward(ids, null, null) : ((Embedding)module).forward(ids);
        bool isSparse = output.requires_grad
            && autograd.grad([output.sum()], [weight], allow_unused: true) is [{ IsInvalid: false, is_sparse: true }];
        firstRow.copy_(before);
        return isSparse;
    }
}
