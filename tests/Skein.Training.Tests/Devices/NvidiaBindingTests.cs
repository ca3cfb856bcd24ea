using System.Diagnostics;
using System.Reflection;
using System.Runtime.InteropServices;
using System.Text.RegularExpressions;
using Skein.TestKit;
using Skein.Training.Backends.Nccl;
using Skein.Training.Kernels.Cuda;
using Skein.Training.LibTorch.Cuda;

namespace Skein.Training.Tests.Devices;

/// <summary>Compares the bindings with NVIDIA's own headers and libraries, which <c>.ci/install</c> installs.</summary>
[Trait("Tier", "Full")]
[Trait("Device", "Gpu")]
[Trait("Needs", "Gpu")]
[Trait("Platform", "Linux")]
public sealed partial class NvidiaBindingTests
{
    // Reduces a C function's type to what the calling convention sees, in the words of C#.
    private const string Prelude = """
        #include <cuda.h>
        #include <nccl.h>
        #include <cstddef>
        #include <type_traits>
        using nint = void*;
        using nuint = size_t;
        using uint = unsigned;
        using UniqueId = ncclUniqueId;
        using Config = ncclConfig_t;
        template <class C, class Sharp> constexpr bool Fits =
            std::is_same_v<C, Sharp> || (std::is_enum_v<C> && sizeof(C) == 4 && std::is_same_v<Sharp, int>);
        template <class C, class Sharp> constexpr bool Fits<C*, Sharp*> = Fits<C, Sharp>;
        template <class C> constexpr bool Fits<C*, nint> = true;
        template <class... C> struct Types {
          template <class... Sharp> static constexpr bool Are = (Fits<C, Sharp> && ...);
        };
        template <class Result, class... Arguments> Types<Arguments..., Result> TypesOf(Result (*)(Arguments...));
        """;

    private static readonly string Prefix = Repository.PathOf("artifacts/nccl");

    private readonly (string Name, string Types)[] functions;

    public NvidiaBindingTests()
    {
        Assert.SkipUnless(Directory.Exists(Prefix), ".ci/install installs NCCL");
        string source = string.Concat(((string[])["Backends/Nccl", "Kernels/Cuda", "LibTorch/Cuda"])
            .SelectMany(static folder => Directory.GetFiles(Repository.PathOf($"src/Skein.Training/{folder}"))).Select(File.ReadAllText));
        functions = [.. Binding().Matches(source).Select(static match => (match.Groups[2].Value, match.Groups[1].Value))];
        Assert.NotEmpty(functions);
        Assert.Equal(Lookup().Count(source), functions.Length);
    }

    [Fact]
    public async Task Signatures_constants_and_structures_match_the_headers()
    {
        string[] claims =
        [
            .. functions.Select(static function => $"decltype(TypesOf({function.Name}))::Are<{function.Types}>"),
            .. Constants(typeof(Nccl), "nccl"), .. Constants(typeof(CudaRuntime), "cuda"),
            .. typeof(Nccl.Config).GetFields().Select(static field =>
                $"offsetof(Config, {char.ToLowerInvariant(field.Name[0])}{field.Name[1..]}) == "
                + $"{Marshal.OffsetOf<Nccl.Config>(field.Name)}"),
            $"offsetof(Config, splitShare) == {new Nccl.Config().Size}", $"NCCL_VERSION(2, 17, 0) == {new Nccl.Config().Version}",
            $"CU_DEVICE_ATTRIBUTE_MULTIPROCESSOR_COUNT == {CudaDriver.MultiprocessorCount}",
            $"CU_DEVICE_ATTRIBUTE_COMPUTE_CAPABILITY_MAJOR == {CudaRuntime.DevAttrComputeCapabilityMajor}",
            $"CU_DEVICE_ATTRIBUTE_COMPUTE_CAPABILITY_MINOR == {CudaRuntime.DevAttrComputeCapabilityMinor}",
            $"sizeof(UniqueId) == {Marshal.SizeOf<Nccl.UniqueId>()}", "offsetof(cudaDeviceProp, name) == 0",
        ];
        await RunAsync(
            string.Join('\n', claims.Select(static claim => $"static_assert({claim}, \"{claim}\");").Prepend(Prelude)), "g++", "-std=c++17",
            "-fsyntax-only", "-isystem", $"{Prefix}/targets/x86_64-linux/include", "-idirafter", $"{Prefix}/include", "-x", "c++", "-");

        static IEnumerable<string> Constants(Type type, string prefix) => type.GetFields(BindingFlags.Public | BindingFlags.Static)
            .Select(field => $"{prefix}{field.Name} == {field.GetRawConstantValue()}");
    }

    [Fact]
    public async Task Real_libraries_export_every_function()
    {
        string symbols = await RunAsync("", "nm", "-D", "--defined-only", $"{Prefix}/lib/libnccl.so.2", $"{Prefix}/lib/libcudart.so.12");
        // The driver comes only with a GPU.
        IEnumerable<string> names =
            functions.Select(static function => function.Name).Where(static name => name is not ['c', 'u', < 'a', ..]);
        Assert.Empty(names.Except(symbols.Split(' ', '@', '\n')));
    }

    private static async Task<string> RunAsync(string input, string program, params string[] arguments)
    {
        CancellationToken token = TestContext.Current.CancellationToken;
        var start = new ProcessStartInfo(program, arguments);
        start.RedirectStandardInput = start.RedirectStandardOutput = start.RedirectStandardError = true;
        using Process process = Process.Start(start)!;
        await using (process.StandardInput) await process.StandardInput.WriteAsync(input);
        string[] output = await Task.WhenAll(process.StandardOutput.ReadToEndAsync(token), process.StandardError.ReadToEndAsync(token));
        await process.WaitForExitAsync(token);
        Assert.True(process.ExitCode == 0, output[1]);
        return output[0];
    }

    [GeneratedRegex(@"unmanaged<([^>]+)>\)Library(?:\[|\.Find\()""(\w+)")]
    private static partial Regex Binding();

    [GeneratedRegex(@"Library(\[|\.Find\()")]
    private static partial Regex Lookup();
}
