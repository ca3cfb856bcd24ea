using System.IO.Compression;
using Skein.Workloads.Language.Corpus;

namespace Skein.Workloads.Tests.Language;

internal static class Bible
{
    public static string Text { get; } = Read();

    private static string Read()
    {
        using var reader = new StreamReader(new GZipStream(CorpusFiles.Bible.Files[0].Open(), CompressionMode.Decompress));
        return reader.ReadToEnd();
    }
}
