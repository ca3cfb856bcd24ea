using Skein.Data.Tables;
using Skein.Workloads.Language.Corpus;
using Skein.Workloads.Language.Splitting;

namespace Skein.Workloads.Migrations;

/// <summary>The split of a corpus up to data rules 5, which ignores the names of its files, and holds out the end of plain text.</summary>
internal static class ReleasedCorpusSplit
{
    /// <summary>Leaves out the files of the test data, and notes those that only look like held-out data.</summary>
    public static CorpusSources ChooseSources(CorpusFiles data, CorpusFiles? testData, SplitRequest request)
    {
        SplitSources<DataFile> byName = CorpusSources.CreateSources(data, request);
        DataFile[] training = (byName with { RoleOf = static _ => null }).Choose(data.Files, testData?.Files, share: null).Training;
        if (Array.FindAll(training, file => byName.RoleOf(file) != RowRole.Training) is [_, ..] named)
        {
            request.Notices.Add(NoticeCode.HeldOutRows,
                $"{SplitFiles.NameOf(named)} is part of the corpus despite its name; to keep it out, pass only the training files, with "
                + "--test-data");
        }

        return new(data.Keep(training, data.Name), Validation: null, testData);
    }

    /// <summary>Holds out the end of a text for the test, and the end of the rest for validation.</summary>
    public static TextSides HoldOutEnd(TokenCorpus corpus, HeldOutShares shares)
    {
        long end = corpus.Length;
        TextSelection? test = SetAside(shares.Test);
        TextSelection? validation = SetAside(shares.Validation);
        return new(new(corpus, [(0, end)]), validation, test);

        TextSelection? SetAside(double? share)
        {
            if (share is null) return null;
            var side = new TextSelection(corpus, [(HoldOut.Of(share).LatestTokens(end, min: 2), end)]);
            end -= side.Length;
            return side;
        }
    }
}
