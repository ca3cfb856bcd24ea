using System.Reflection;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>The changes to the loaded TorchSharp assembly. GarbageCollectionTests shows their effect in processes of their own.</summary>
public sealed class HandleLifetimeTests
{
    [Fact]
    public void No_method_of_a_tensor_is_optimized() =>
        Assert.All(
            typeof(Tensor).GetMethods().Where(static method => method.DeclaringType == typeof(Tensor)),
            static method => Assert.True(method.MethodImplementationFlags.HasFlag(MethodImplAttributes.NoOptimization), method.Name));

    // Fails when another version of TorchSharp has other code there, which then needs a new look.
    [Theory]
    [InlineData("vector_norm")]
    [InlineData("matrix_norm")]
    public void A_norm_stores_its_temporary_scalar(string name)
    {
        byte[] il = typeof(linalg).GetMethod(name, [typeof(Tensor), typeof(double), typeof(long[]), typeof(bool)])!
            .GetMethodBody()!.GetILAsByteArray()!;
        int toScalar = typeof(ScalarExtensionMethods).GetMethod("ToScalar", [typeof(double)])!.MetadataToken;
        Assert.True(il.AsSpan().IndexOf([(byte)0x28, .. BitConverter.GetBytes(toScalar), (byte)0x25, (byte)0x26]) > 0);
    }

    [Fact]
    public void The_changed_norms_compute_and_report_errors_as_before()
    {
        using DisposeScope scope = NewDisposeScope();
        Tensor matrix = tensor(new float[,] { { 3, -4 }, { 5, 12 } });
        Assert.Equal(24, linalg.vector_norm(matrix, 1).item<float>());
        Assert.Equal([5f, 13f], linalg.vector_norm(matrix, 2, [1]).data<float>().ToArray());
        Assert.Equal(16, linalg.matrix_norm(matrix, 1.0).item<float>());
        Assert.Equal(17, linalg.matrix_norm(matrix, 1.0, [1, 0]).item<float>());
        Assert.Throws<System.Runtime.InteropServices.ExternalException>(() => linalg.vector_norm(matrix, 2, [5]));
        Assert.Throws<System.Runtime.InteropServices.ExternalException>(() => linalg.matrix_norm(matrix, 7.0));
    }
}
