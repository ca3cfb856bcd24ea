using Skein.Core.Compression;

namespace Skein.Training.Tests.Compression;

/// <summary>Turns a row of <see cref="CompressionMethod.All"/> into test cases, so that a new method is tested by being listed.</summary>
internal static class MethodSamples
{
    private static readonly string[] Parameters = ["0.01", "0.3", "1", "2", "3", "4", "5", "8"];

    /// <summary>Returns the method's text with each sample parameter that it accepts, or its name if it has no parameter.</summary>
    public static string[] Of(CompressionMethod method)
    {
        if (method.Parameter is not { } parameter) return [method.Name];
        string[] samples = [.. Parameters.Where(value => parameter.Read(value) is not null).Select(value => $"{method.Name}:{value}")];
        Assert.True(samples.Length > 0, $"add a valid {parameter.Name} for {method.Name} to {nameof(MethodSamples)}");
        return samples;
    }
}
