using System.Runtime.CompilerServices;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Models;

/// <summary>Tensors of which several elements are one in memory, as <c>expand</c> makes them: a buffer may be one.</summary>
internal static class RepeatedElements
{
    /// <summary>Overwrites a tensor; LibTorch's <c>copy_</c> refuses where elements are repeated.</summary>
    /// <param name="target">Of any strides.</param>
    /// <param name="values">Of the same shape, and equal where the target's elements are one.</param>
    /// <param name="site">Filled in by the compiler, for <see cref="HostStaging"/>.</param>
    public static void Overwrite(Tensor target, Tensor values, [CallerFilePath] string site = "")
    {
        using DisposeScope scope = NewDisposeScope();
        for (int axis = 0; axis < target.dim(); axis++)
        {
            if (target.stride(axis) == 0 && target.shape[axis] > 1)
            {
                (target, values) = (target.narrow(axis, 0, 1), values.narrow(axis, 0, 1));
            }
        }

        HostStaging.Upload(values, target, site);
    }
}
