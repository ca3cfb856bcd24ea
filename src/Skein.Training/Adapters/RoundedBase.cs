using System.Runtime.CompilerServices;
using Skein.Core.Notices;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Adapters;

/// <summary>
/// The frozen matrices of a LoRA base that are held in the type of their products, so that autocast keeps no copy of them. Their exact
/// values stay in their files, for the <see cref="FrozenBase"/> and the saved model, which therefore do not depend on the precision.
/// </summary>
/// <remarks>
/// These are the attention and MLP matrices on a GPU. Validation and test scores use the rounded values. The saved model merges the
/// adapters into the exact ones. If the base model's files have changed or vanished, the job warns and saves the rounded ones.
/// </remarks>
internal static class RoundedBase
{
    private static readonly ConditionalWeakTable<nn.Module, Dictionary<string, Matrix>> Models = [];

    /// <summary>Casts a parameter of a model, deferred or not.</summary>
    /// <param name="model">The whole model.</param>
    /// <param name="name">The parameter's name in it.</param>
    /// <param name="parameter">The parameter.</param>
    /// <param name="type">The type of its products.</param>
    /// <param name="readExact">Reads its present values.</param>
    public static void Round(nn.Module model, string name, Parameter parameter, ScalarType type, WeightReader readExact)
    {
        DeferredWeights.CastOne(parameter, type);
        Models.GetOrCreateValue(model)[name] = new(type, readExact);
    }

    /// <summary>Returns the reader of a parameter's exact values; null if it has not been rounded.</summary>
    public static WeightReader? FindExact(nn.Module model, string name) => Find(model, name)?.ReadExact;

    /// <summary>Returns a model's whole state with the exact values of its rounded matrices. Each tensor is valid until the next.</summary>
    public static IEnumerable<(string Name, Tensor Value)> Restore(nn.Module model, IEnumerable<(string Name, Tensor Value)> state)
    {
        bool isComplete = true;
        foreach ((string name, Tensor value) in state)
        {
            Matrix? matrix = Find(model, name);
            using Tensor? exact = matrix is null ? null : TryRead(matrix, value);
            if (matrix is not null && exact is null && isComplete)
            {
                isComplete = false;
                NoticeLog.Raise(NoticeCode.Storage,
                    $"the base model's files have changed or vanished during the run, so the saved model has {name} and perhaps other "
                    + $"frozen matrices as they were trained with: rounded to {matrix.Type}");
            }

            yield return (name, exact ?? value);
        }
    }

    private static Matrix? Find(nn.Module model, string name) =>
        Models.TryGetValue(model, out Dictionary<string, Matrix>? matrices) ? matrices.GetValueOrDefault(name) : null;

    // The trained adapters must be saved even without the files, and never be merged into another base.
    private static Tensor? TryRead(Matrix matrix, Tensor held)
    {
        using DisposeScope scope = NewDisposeScope();
        try
        {
            Tensor exact = matrix.ReadExact(0, held.numel()).view(held.shape);
            bool isSame = exact.to(matrix.Type).eq(held.detach().to(matrix.Type, CPU)).all().item<bool>();
            return isSame ? exact.MoveToOuterDisposeScope() : null;
        }
        catch (Exception error) when (error is IOException or InvalidDataException or UnauthorizedAccessException)
        {
            return null;
        }
    }

    private sealed record Matrix(ScalarType Type, WeightReader ReadExact);
}
