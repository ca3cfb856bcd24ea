using System.Security.Cryptography;
using Skein.Jobs.Federated.Results;

namespace Skein.Jobs.Federated.Sites;

/// <summary>Keeps the personal model of a site's run directory when a run replaces it, because no other party has a copy.</summary>
internal static class EarlierPersonalModel
{
    private const string Prefix = "personal-model-";

    /// <summary>Copies any personal model aside, and saves the new models. The copy stays unless the weights are the same.</summary>
    public static void Replace(string run, Action save)
    {
        string folder = Path.Combine(run, ModelFolder.Name);
        bool isPersonal = HasWeights(folder) && HasWeights(Path.Combine(run, PublishedResults.SharedFolder));
        if (!isPersonal)
        {
            save();
            return;
        }

        string hash = HashWeights(folder);
        string copy = Path.Combine(run, Prefix + hash);
        bool isNewCopy = !Directory.Exists(copy);
        CopyFiles(folder, copy);
        save();
        if (HashWeights(folder) != hash)
        {
            NoticeLog.Raise(NoticeCode.PersonalModels, $"this run replaces the site's earlier personal model, which is now in {copy}");
        }
        else if (isNewCopy)
        {
            Directory.Delete(copy, recursive: true);
        }
    }

    public static bool HasWeights(string folder) => File.Exists(Path.Combine(folder, ModelFolder.WeightsFile));

    public static string HashWeights(string folder)
    {
        using FileStream weights = File.OpenRead(Path.Combine(folder, ModelFolder.WeightsFile));
        return Convert.ToHexStringLower(SHA256.HashData(weights))[..12];
    }

    private static void CopyFiles(string folder, string copy)
    {
        Directory.CreateDirectory(copy);
        foreach (string path in Directory.GetFiles(folder))
        {
            using FileStream source = File.OpenRead(path);
            DurableFile.Write(Path.Combine(copy, Path.GetFileName(path)), source.CopyTo);
        }
    }
}
