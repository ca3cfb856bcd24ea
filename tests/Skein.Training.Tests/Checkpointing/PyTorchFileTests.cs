using System.IO.Compression;
using Skein.TestKit;
using Skein.Training.Checkpointing;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>
/// A file that PyTorch 1.13 has saved: the state_dict of <c>Sequential(Linear(3, 2), BatchNorm1d(2))</c>, whose tensors count from their
/// place in it, and more tensors.
/// </summary>
public sealed class PyTorchFileTests
{
    private static readonly string File = Repository.PathOf("tests/Skein.Training.Tests/Checkpointing/state-dict.pth");

    [Fact]
    public void Tensors_are_those_that_Python_had()
    {
        using DisposeScope scope = NewDisposeScope();
        (string, ScalarType, string, string)[] expected =
        [
            ("0.weight", float32, "[2, 3]", "0 1 2 3 4 5"), ("0.bias", float32, "[2]", "1 2"), ("1.weight", float32, "[2]", "2 3"),
            ("1.bias", float32, "[2]", "3 4"), ("1.running_mean", float32, "[2]", "4 5"), ("1.running_var", float32, "[2]", "5 6"),
            ("1.num_batches_tracked", int64, "[]", "6"), ("transposed", float32, "[4, 3]", "0 4 8 1 5 9 2 6 10 3 7 11"),
            ("column", float32, "[3, 2]", "1 2 5 6 9 10"), ("half", float16, "[2]", "0.5 -2"), ("bfloat", bfloat16, "[2]", "0.5 -2"),
            ("double", float64, "[2]", "1E+300 -0.1"), ("long", int64, "[2]", "-1 1099511627776"), ("flags", ScalarType.Bool, "[2]", "1 0"),
            ("none", float32, "[0, 3]", ""),
        ];
        Assert.Equal(expected, PyTorchFile.Read(File).Select(static entry => (
            entry.Name, entry.Value.dtype, $"[{string.Join(", ", entry.Value.shape)}]",
            // TorchSharp cannot copy nothing.
            entry.Value.numel() == 0 ? "" : string.Join(' ', entry.Value.to(float64).contiguous().data<double>().ToArray()))));
    }

    /// <summary>PyTorch 2.10 saved it beside an optimizer's state, a Namespace, a NumPy scalar and a second state_dict.</summary>
    [Fact]
    public void A_nested_state_dict_is_found_and_the_neg_bit_is_applied()
    {
        using DisposeScope scope = NewDisposeScope();
        string path = Repository.PathOf("tests/Skein.Training.Tests/Checkpointing/training-checkpoint.pth");
        Assert.Equal(["weight 0 1 2 3 4 5", "negated -1 -2 -3", "imag -1 2", "expanded 7 7 7 7"], PyTorchFile.Read(path).Select(Text));
        Assert.Equal(["weight 1 1 1 1 1 1"], PyTorchFile.Read(path, "ema").Select(Text));
        var error = Assert.Throws<InvalidDataException>(() => PyTorchFile.Read(path, "swa").ToArray());
        MessageAssert.Names("'swa'…'ema'…'model'", error.Message);

        static string Text((string Name, Tensor Value) entry) =>
            $"{entry.Name} {string.Join(' ', entry.Value.to(float64).data<double>().ToArray())}";
    }

    [Fact]
    public void A_pickle_that_only_allocates_is_refused_at_the_opcode_limit()
    {
        byte[] pickle = [.. Enumerable.Repeat((byte)'N', 4_000_001), .. "}."u8];
        MessageAssert.Names("4000000", Assert.Throws<InvalidDataException>(() => StateDictPickle.Read(pickle)).Message);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public void Whatever_is_altered_is_read_or_refused_and_does_nothing_else()
    {
        string folder = Directory.CreateTempSubdirectory("skein-pytorch-").FullName;
        try
        {
            using ZipArchive archive = ZipFile.OpenRead(File);
            using var content = new MemoryStream();
            using (Stream pickle = archive.Entries.Single(static entry => entry.Name == "data.pkl").Open()) pickle.CopyTo(content);
            var random = new Random(5);
            for (int i = 0; i < 2000; i++)
            {
                byte[] altered = content.ToArray();
                altered[random.Next(altered.Length)] = (byte)random.Next(256);
                Exception? error = Record.Exception(() => StateDictPickle.Read(altered));
                Assert.True(error is null or InvalidDataException, $"{i}: {error}");
            }

            byte[] file = System.IO.File.ReadAllBytes(File);
            string path = Path.Combine(folder, "altered.pth");
            for (int i = 0; i < 200; i++)
            {
                byte[] altered = i % 10 == 0 ? file[..random.Next(file.Length)] : [.. file];
                if (altered.Length == file.Length) altered[random.Next(altered.Length)] ^= (byte)(1 << random.Next(8));
                System.IO.File.WriteAllBytes(path, altered);
                Exception? error = Record.Exception(() =>
                {
                    foreach ((_, Tensor value) in PyTorchFile.Read(path)) value.Dispose();
                });
                Assert.True(error is null or InvalidDataException, $"{i}: {error}");
            }
        }
        finally
        {
            Directory.Delete(folder, recursive: true);
        }
    }

    [Theory]
    [InlineData("\u0080\u0002cos\nsystem\nX\u0004\0\0\0true\u0085R.", "os.system")]
    [InlineData("\u0080\u0002}X\u0005\0\0\0epochK\u0003s.", "'epoch'")]
    [InlineData("\u0080\u0002K\u0003.", "no dictionary")]
    [InlineData("\u0080\u0002}X\u0005\0\0\0modelcos\nsystem\n)Rs.", "'model'…os.system")]
    public void What_is_no_dictionary_of_tensors_is_refused_by_its_name(string pickle, string message)
    {
        byte[] bytes = System.Text.Encoding.Latin1.GetBytes(pickle);
        MessageAssert.Names(message, Assert.Throws<InvalidDataException>(() => StateDictPickle.Read(bytes)).Message);
    }
}
