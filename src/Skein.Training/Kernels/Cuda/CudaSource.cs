using System.Security.Cryptography;
using System.Text;
using Skein.Core.Files;
using Skein.Training.LibTorch.Cuda;

namespace Skein.Training.Kernels.Cuda;

/// <summary>One of the assembly's CUDA C files, for one combination of element types.</summary>
/// <param name="File">The file's name, such as <c>rms_norm.cu</c>.</param>
/// <param name="HalfTypes">Bit i says whether the file's <c>Values&lt;i&gt;</c> are bfloat16 instead of float32.</param>
internal readonly record struct CudaSource(string File, int HalfTypes)
{
    /// <summary>Returns the text that NVRTC compiles.</summary>
    public string ReadText() => $"#define HALF_TYPES {HalfTypes}\n{ReadResource("common.cuh")}\n{ReadResource(File)}";

    /// <summary>Returns the machine code for a kind of GPU, from the user's cache if it was compiled before.</summary>
    public byte[] Compile(Nvrtc compiler, Version capability)
    {
        string text = ReadText();
        byte[] key = SHA256.HashData(Encoding.UTF8.GetBytes($"{compiler.Version} {capability} {text}"));
        string name = $"{Convert.ToHexStringLower(key)}.cubin";
        if (ReadCached(name) is { } cached) return cached;
        byte[] image = compiler.Compile(text, capability);
        TryCache(name, image);
        return image;
    }

    // A cached file starts with the hash of its code, because the driver trusts the offsets in what it loads.
    private static byte[]? ReadCached(string name)
    {
        try
        {
            if (UserCache.Find("kernels", name) is not { } path) return null;
            byte[] stored = System.IO.File.ReadAllBytes(path);
            byte[] image = [.. stored.Skip(SHA256.HashSizeInBytes)];
            return stored.StartsWith(SHA256.HashData(image)) ? image : null;
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            return null;
        }
    }

    private static void TryCache(string name, byte[] image)
    {
        try
        {
            string path = UserCache.PathOf("kernels", name);
            Directory.CreateDirectory(Path.GetDirectoryName(path)!);
            DurableFile.Write(path, file => file.Write([.. SHA256.HashData(image), .. image]));
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            // The next process compiles again, which takes less than a second.
        }
    }

    private static string ReadResource(string name)
    {
        using var reader = new StreamReader(typeof(CudaSource).Assembly.GetManifestResourceStream(name)!, Encoding.UTF8);
        return reader.ReadToEnd();
    }
}
