using System.IO.Compression;
using Skein.Core.Units;
using Skein.Federated.Devices.Scoring;
using Skein.Workloads.Trained;

namespace Skein.Jobs.Federated.ScoreOnly;

/// <summary>A model folder as a ZIP archive, in which a coordinator sends it to its sites. It holds only the model's own files.</summary>
internal static class ModelPackage
{
    /// <summary>Packs a model. The same files give the same bytes.</summary>
    /// <exception cref="UsageException">The model is too large.</exception>
    public static byte[] Pack(InitialModel model)
    {
        FileInfo[] files = [.. ListFiles(model.Description).Select(name => new FileInfo(Path.Combine(model.Folder, name)))];
        long bytes = files.Sum(static file => file.Length);
        if (bytes >= ScoreOnlyMember.LargestModel)
        {
            throw new UsageException(
                $"--init-from {model.Folder} has {Quantity.FormatBytes(bytes)}, but a coordinator sends its sites less than "
                + $"{Quantity.FormatBytes(ScoreOnlyMember.LargestModel)}: copy the model to them, and use skein evaluate");
        }

        using var package = new MemoryStream();
        using (var zip = new ZipArchive(package, ZipArchiveMode.Create))
        {
            foreach (FileInfo file in files)
            {
                ZipArchiveEntry entry = zip.CreateEntry(file.Name, CompressionLevel.NoCompression);
                entry.LastWriteTime = new DateTimeOffset(2000, 1, 1, 0, 0, 0, TimeSpan.Zero);
                using Stream target = entry.Open();
                using FileStream source = file.OpenRead();
                source.CopyTo(target);
            }
        }

        return package.ToArray();
    }

    /// <summary>Writes a packed model into an empty folder. No name of the archive becomes a path.</summary>
    /// <exception cref="InvalidDataException">The package is damaged.</exception>
    public static InitialModel Unpack(byte[] package, string folder)
    {
        using var zip = new ZipArchive(new MemoryStream(package));
        Extract(ModelFolder.DescriptionFile);
        var model = InitialModel.Open(folder);
        foreach (string name in ListFiles(model.Description).Except([ModelFolder.DescriptionFile])) Extract(name);
        return model;

        void Extract(string name)
        {
            if (zip.GetEntry(name) is not { } entry || entry.Length > package.Length)
            {
                throw new InvalidDataException($"the coordinator's model has no valid {name}: use the same version of Skein");
            }

            using Stream content = entry.Open();
            DurableFile.Write(Path.Combine(folder, name), content);
        }
    }

    private static string[] ListFiles(ModelDescription description) =>
        [ModelFolder.DescriptionFile, ModelFolder.WeightsFile, .. TaskRegistry.Of(description).Traits.Files];
}
